"""The transport over HTTP/1.1 and HTTP/2. Start with `transport`."""
