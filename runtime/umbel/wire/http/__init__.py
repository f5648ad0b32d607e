"""The transport over HTTP/1.1 and HTTP/2. Begin at `transport`."""
