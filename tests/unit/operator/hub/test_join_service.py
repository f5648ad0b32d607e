"""The join service keeps answering while its certificate is replaced, and counts requests by caller."""

import asyncio
import contextlib
import socket
import ssl
import time
from types import SimpleNamespace

import pytest
from prometheus_client import CollectorRegistry

from umbel.wire import pki
from umbel_operator.api import joining
from umbel_operator.hub.ca.hub_ca import HubCA
from umbel_operator.hub.join import decisions
from umbel_operator.hub.join.decisions import JoinRefused
from umbel_operator.hub.join.rate_limits import RateLimits
from umbel_operator.hub.join.service import THROUGH_ENTRANCE, JoinService
from umbel_operator.hub.settings import HubSettings

SETTINGS = HubSettings()
REFUSED = JoinRefused(401, joining.REQUEST_NOT_VALID, "no certificate")


async def renewed(silo: str, key: str, *_: object) -> JoinRefused:
    return JoinRefused(410, joining.REMOVED, f"{silo} was removed")


ASK = f"POST {joining.JOIN_PATH} HTTP/1.1\r\nHost: hub\r\nContent-Length: 2\r\nConnection: close\r\n\r\n{{}}"


def trusting_anybody() -> ssl.SSLContext:
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


async def asked(caller: socket.socket) -> str:
    caller.setblocking(False)
    reader, writer = await asyncio.open_connection(sock=caller, ssl=trusting_anybody(), server_hostname="hub")
    writer.write(ASK.encode())
    said = await reader.read()
    writer.close()
    await writer.wait_closed()
    return said.decode()


@pytest.mark.parametrize("passes", range(-8, 8))
async def test_a_connection_during_the_replacement_is_answered(passes: int) -> None:
    """The connection is made at different moments before and after the replacement."""
    authority = HubCA(pki.Authority.generate(), HubSettings())
    listening = socket.create_server(("127.0.0.1", 0))
    address = listening.getsockname()
    service = asyncio.create_task(
        JoinService(SimpleNamespace(), authority, HubSettings(), CollectorRegistry()).run(listening)
    )
    callers: list[socket.socket] = []
    replace = lambda: authority.replace(pki.Authority.generate())  # noqa: E731
    try:
        async with asyncio.timeout(20):
            assert joining.REQUEST_NOT_VALID in await asked(socket.create_connection(address))
            for _ in range(2):  # the second replacement starts from a listener that was already replaced
                steps = [lambda: callers.append(socket.create_connection(address)), replace]
                first, second = steps if passes >= 0 else reversed(steps)
                first()
                for _ in range(abs(passes)):
                    await asyncio.sleep(0)
                second()
                assert joining.REQUEST_NOT_VALID in await asked(callers.pop())
        assert not service.done()
    finally:
        service.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await service


async def test_silos_behind_one_address_have_limits_of_their_own(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only a caller that has proved its name is counted by it."""
    service = JoinService(
        SimpleNamespace(renew=renewed), HubCA(pki.Authority.generate(), SETTINGS), SETTINGS, CollectorRegistry()
    )
    service._limits = RateLimits(each=2, now=time.monotonic())
    callers: dict[str, object] = {name: (name, "key") for name in ("a", "b")}
    monkeypatch.setattr(decisions, "caller", lambda certificate, _: callers.get(certificate, REFUSED))

    async def statuses(name: str) -> list[int]:
        tls = SimpleNamespace(getpeercert=lambda binary_form: name)
        transport = SimpleNamespace(get_extra_info=lambda _: tls)
        http = SimpleNamespace(remote="10.0.0.1", transport=transport, app={THROUGH_ENTRANCE: False})
        return [(await service._renew(http)).status for _ in range(3)]  # type: ignore[arg-type]

    assert [await statuses(name) for name in ("a", "b", "nobody")] == [
        [410, 410, 429],
        [410, 410, 429],
        [401, 401, 429],
    ]
