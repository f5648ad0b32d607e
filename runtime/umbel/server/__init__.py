"""The server of one job: the process around `umbel.core.coordinator`. It knows nothing of Kubernetes.

Begin at `job_server`, which starts the parts. `engine_driver` feeds the engine, `handlers` answers the clients,
`storage` writes the checkpoints, and `telemetry` publishes the status and the metrics.
"""
