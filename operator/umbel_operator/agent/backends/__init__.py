"""The backends of an agent, which run clients in a Kubernetes cluster, as processes, or as Slurm jobs.

Start with `base`.
"""
