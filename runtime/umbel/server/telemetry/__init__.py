"""Server telemetry: status, metrics, logs and traces. Start with `publication`."""
