"""Runs a job on this silo's data only, for `umbel agent try`. The command runs the trial, not the agent.

Start with `trial`.

trial       one trial, and the interface for running it
folders     trial directories, which also coordinate queueing with the clients
on_machine  as a process, or in a container
on_slurm    as a Slurm job
in_pod      as a pod
on_demand   the snapshot of a database that a trial or a check reads
"""
