"""A TCP connection inside a WebSocket, so that mutual TLS passes an ingress and a proxy that terminate the outer TLS.

Start with `protocol`.

protocol        the handshake (no IO)
carry           forwards the bytes
dial            the silo's end: opens a tunnel, or names the hop that has failed
password_guard  avoids resending a password that the proxy has rejected

The hub's end is `hub.entrance`.
"""
