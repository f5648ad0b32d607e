"""The tasks of a training job, from the download of the model to the upload of the result. Begin at `task_runner`."""
