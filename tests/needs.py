"""For tests that need a system or a program which a machine may lack."""

import os
import socket
import sys
from typing import NoReturn

import pytest

linux_only = pytest.mark.skipif(sys.platform != "linux", reason="uses /proc, /dev/full or another facility of Linux")


def has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


IPV6 = pytest.mark.skipif(not has_ipv6(), reason="this machine has no loopback address of IPv6")


def tool_is_missing(reason: str) -> NoReturn:
    """Skips a test whose program this machine could not get. In CI, which has to have all programs, it fails."""
    if os.environ.get("CI"):
        pytest.fail(reason)
    pytest.skip(reason)
