"""The transport over gRPC. Begin at `transport`."""
