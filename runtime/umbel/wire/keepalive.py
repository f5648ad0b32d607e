"""Makes the kernel notice that the other end of a TCP connection is gone."""

import socket


def set_timing(connection: socket.socket, *, idle: int, interval: int, probes: int) -> None:
    """Sets the timing of keepalive probes. A setting that the system lacks keeps the system's default.

    Args:
        idle: The seconds of silence before the first probe.
        interval: The seconds between probes.
        probes: How many probes may stay unanswered.
    """
    idle_name = "TCP_KEEPIDLE" if hasattr(socket, "TCP_KEEPIDLE") else "TCP_KEEPALIVE"  # the name on macOS
    for name, value in ((idle_name, idle), ("TCP_KEEPINTVL", interval), ("TCP_KEEPCNT", probes)):
        if hasattr(socket, name):
            connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
