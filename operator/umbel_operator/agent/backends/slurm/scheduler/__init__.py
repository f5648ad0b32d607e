"""Calls a batch scheduler through its commands. Start with `base`.

base        the interface `BatchScheduler`, and its errors
slurm       its implementation with sbatch, squeue, scancel and sacct
command     runs a command with a time limit and a reduced environment
options     the options of a job, as arguments of `sbatch`
output      parses the output of the commands
errors      explains their errors
job_status  explains a job's state and reason
"""
