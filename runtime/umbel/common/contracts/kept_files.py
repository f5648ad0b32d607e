"""What an agent and its client agree on for the files that a job's code saves."""

KEEP_VARIABLE = "UMBEL_KEEP_FILES"
# Where the working directory is in a client's state. It lies this deep so that paths up to ../../.. still find the
# job's files. `umbel-work` is a link to it, which the job's code could change.
FOLDER = ".umbel-work/1/2/3"
# Lists the job's own files that Umbel has copied there, each as a line of JSON with its path, size and time. As long as
# such a copy is unchanged, it is not one of the files that the code has saved.
COPIES = ".umbel-work/.copies"
INCOMPLETE = ".umbel-work/.incomplete"  # the file that a pod is copying there
