"""Runs clients as jobs of a Slurm cluster. The agent runs on a login node as an ordinary user, and its state directory
is visible on the compute nodes. Begin with `slurm_client`.

slurm_client  one client, and the actions that it needs: pure
jobs          the jobs of all clients at the scheduler: pure
job           a client's batch script and its options: pure
container     the same in the job's image: pure
queue         the scheduler's queue as it was seen last
backend       observes the clients and carries out the actions
scheduler/    Slurm's commands: their options, output and errors
"""
