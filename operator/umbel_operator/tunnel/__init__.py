"""A TCP connection inside a WebSocket, so that mutual TLS passes an ingress and a proxy that end the outer TLS.

Begin with `protocol`.

protocol        what both ends say before the connection is open: pure
carry           passes on the bytes
dial            the silo's end: opens a tunnel, or names the hop that has failed
password_guard  holds back a password that the proxy has refused

The hub's end is `hub.entrance`.
"""
