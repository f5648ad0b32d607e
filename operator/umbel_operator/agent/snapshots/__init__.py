"""Saves the result of a site's query to a file, which a job reads instead of the database.

query/   the program that runs the query; the only code that needs the extra `database`
on_disk  runs it as a process, on one machine and on Slurm; `backends.kubernetes.snapshot_pod` runs it as a pod
"""
