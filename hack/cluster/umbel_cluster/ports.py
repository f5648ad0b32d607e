"""Reserves ports of loopback for programs that have to be told their port before they start.

Seconds pass until such a program listens, and tests kill it and start it again. So it is not enough that the port is
free when it is chosen. This process also binds the UDP port of the same number until it ends, which tells every other
call, in any process, that the number is taken.
"""

import contextlib
import random
import socket

# Below the ephemeral ports, which outgoing connections take, and below those that a client's ranks choose.
PORTS = range(12000, 18000)


def free_port(among: range = PORTS) -> int:
    """Returns a free TCP port that no other call returns while this process lives."""
    for port in random.SystemRandom().sample(among, len(among)):
        with contextlib.suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as claim, socket.socket() as probe:
            claim.bind(("127.0.0.1", port))
            probe.bind(("127.0.0.1", port))
            claim.detach()
            return port
    raise OSError(f"all ports from {among[0]} to {among[-1]} are taken")
