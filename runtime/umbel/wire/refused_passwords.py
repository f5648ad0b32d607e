"""Remembers the passwords that a proxy has refused, so that this process does not send them again at every retry.

Many proxies check an account of the organization's directory, which is locked after a few failures. On the route to an
entrance, the agent also shares these refusals among the silo's processes.
"""

import time
from urllib.parse import urlsplit

from umbel.wire import proxies

PAUSE_SECONDS = 300
STATUSES = (401, 407)  # tinyproxy answers a wrong password with 401

_refused_at: dict[str, float] = {}  # by the proxy's URL


def has_password(proxy: str) -> bool:
    return "@" in urlsplit(proxy).netloc


def note(proxy: str) -> None:
    if has_password(proxy):
        _refused_at[proxy] = time.time()


def reason_to_wait(proxy: str) -> str:
    """Returns "" if the password in this URL may be sent."""
    refused_at = _refused_at.get(proxy, 0.0)
    if not is_recent(refused_at):
        return ""
    return f"the proxy {proxies.shown(proxy)} rejected the user name or password in its URL; {pause(refused_at)}"


def is_recent(refused_at: float) -> bool:
    return abs(time.time() - refused_at) < PAUSE_SECONDS  # the clock may have been set back


def pause(refused_at: float) -> str:
    """Says when the password is tried again."""
    again = time.strftime("%H:%M:%S UTC", time.gmtime(refused_at + PAUSE_SECONDS))
    return (
        f"to avoid locking the account, the login is retried only every {PAUSE_SECONDS // 60} minutes, next after "
        f"{again}"
    )
