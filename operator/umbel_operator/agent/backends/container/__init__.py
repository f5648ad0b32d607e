"""Runs a job's image on the agent's own machine, with podman, Docker or Apptainer. Begin with `runner`.

The process backend starts a runner in place of the client. The runner starts the container, which has no network, and
carries its connections to the job's server.

spec            all that a runner needs to know, and the files that it keeps in the client's folder
describe        makes the spec from the site file and the job: pure
mounts          what a container sees of a dataset, also on Slurm
gpus            gives containers that run at the same time different GPUs
command_line    the engines' options: pure
engine          calls the engine: its abilities, images, and leftover containers
engine_process  a command of the engine that runs for long
remedies        what to do about an engine's error: pure
relay           carries connections out of a container
runner          the process that does all this for one container
"""
