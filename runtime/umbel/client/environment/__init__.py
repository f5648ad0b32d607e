"""Gives user code the same runtime environment on a laptop, in a pod and under a batch scheduler.

Start with `user_process`.

user_process    prepares every process that runs the user's code, with the help of the other modules
workdir         gives each client its own working directory
overlay         a writable overlay on another directory
saved_files     keeps a script's files in the silo's state when the job ends
gpus            reports a GPU that was requested and is not visible
gpu_sharing     lets the silos of a local run share the machine's GPUs
shared_imports  lets local silos share one import of torch
breakpoints     replaces `breakpoint()` in non-interactive processes
variables       reads secret environment variables from files
"""
