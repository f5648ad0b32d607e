"""The control loops: they read the state of a job and execute its plan. Start with `controller`."""
