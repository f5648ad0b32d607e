"""Runs a job's image on the agent's own machine, with podman, Docker or Apptainer. Start with `runner`.

The process backend starts a runner in place of the client. The runner starts the container, which has no network, and
forwards its connections to the job's server.

spec            the runner's configuration, and its files in the client's directory
describe        makes the spec from the site file and the job (no IO)
mounts          dataset mounts, also used on Slurm
gpus            assigns different GPUs to concurrent containers
command_line    the engines' options (no IO)
engine          calls the container engine: capabilities, images, and leftover containers
engine_process  a long-running engine command
remedies        suggests fixes for engine errors (no IO)
relay           forwards connections out of a container
runner          the process that supervises one container
"""
