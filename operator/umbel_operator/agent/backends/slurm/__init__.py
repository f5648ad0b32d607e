"""Runs clients as Slurm jobs.

The agent runs on a login node as an ordinary user, and its state directory is visible on the compute nodes. Start with
`slurm_client`.

slurm_client  plans the actions for one client (no IO)
jobs          the jobs of all clients at the scheduler (no IO)
job           a client's batch script and its options (no IO)
container     the batch script for a client in a container (no IO)
stalling      detects work that never fits into the time limit (no IO)
images        pulls images before they are needed
queue         the last observed state of the scheduler's queue
backend       observes the clients and executes the actions
scheduler/    Slurm's commands: their options, output and errors
"""
