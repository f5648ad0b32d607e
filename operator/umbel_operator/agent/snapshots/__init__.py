"""Freezes the rows of a site's query in a file, which a job gets in place of the database. Begin with `state`.

messages     what the program that runs the query is asked, and what it answers: pure
state        where a client's snapshot stands, and the dataset that it becomes: pure
query/       that program, which alone needs the extra `database`
on_disk      runs it as a process, on one machine and on Slurm
pod_objects  the pod that runs it on Kubernetes, with its claim and its NetworkPolicy: pure
on_demand    runs it while the administrator waits, for a trial or a check
abandoned    removes the snapshots that killed trials have left
"""
