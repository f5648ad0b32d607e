"""Persists a silo's state, in the agent's state directory or in Kubernetes objects in its namespace.

Start with `silo_storage`. The agent and its commands get a storage from `opening`, and use only the interface.

silo_storage   the interface
in_folder      its implementation for a state directory, with the layout in `directory`
in_namespace   its implementation for a namespace

Each of these modules implements one store for both locations:

approvals      requests, answers and series
audit_parts    the parts of the audit record, to which `audit_record` appends
privacy        the signing key and the ledgers, with `shared_trials` beside them
membership     hub credentials; see also `proxy_notes`
trial_results  the metrics of training alone
trial_models   the models of training alone
client_files   a client's log, state and saved files

`pulled_images` records the images that the agent has pulled on a machine.
"""
