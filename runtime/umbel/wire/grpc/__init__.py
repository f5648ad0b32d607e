"""The transport over gRPC. Start with `transport`."""
