"""The control loops: they read the state of a job and carry out its plan. Begin at `controller`."""
