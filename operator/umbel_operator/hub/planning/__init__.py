"""Decides what a job needs next, and what its status says. Only `created_fields` calls the API server.

Begin with `reconcile`, which returns a `plan`. It asks, in this order:

1. `job_stage`: has the job ended, and should its server run? `server_pod` reads the pod's state for it.
2. `admission`: must the job wait for approvals, or for its turn in a busy silo (`turns`)?
3. `objects`: which objects have to be written or deleted?
4. `status` and `silo_table`: what does the job's author see, and which Events are new?
"""
