"""Data classes shared by the agent's components. Nothing here does IO. Start with `federatedclient`.

federatedclient    the hub's request to this silo for one job
managed_client     the client's state, as observed by a backend
plan               the next actions
identity           the client's key and certificate
client_records     the records in a client's folder
request            an approval request
answers            approvals and denials
unrecorded         the administrator's decisions, until they are in the audit record
snapshot_messages  request and response of the query program
snapshot_state     the status of a client's snapshot, and the resulting dataset
backend_error      a backend or storage failure, in a form that may be reported to the hub
printable          sanitizes untrusted text for display
"""
