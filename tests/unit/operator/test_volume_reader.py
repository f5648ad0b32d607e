"""A server may end while a report is read from it. The API server and the pods are mocks here."""

from __future__ import annotations

from collections.abc import AsyncIterator
from unittest.mock import AsyncMock

import pytest

from umbel_operator.cli.results import volume_reader
from umbel_operator.kube import ApiError


def running(container: str) -> dict:
    return {"status": {"containerStatuses": [{"name": container, "state": {"running": {}}}]}}


async def test_a_reading_that_the_servers_end_cuts_is_repeated_on_its_node(monkeypatch: pytest.MonkeyPatch) -> None:
    async def read(kube: object, namespace: str, pod: str, container: str, command: list[str]) -> AsyncIterator[bytes]:
        yield b"one "
        if container == "server":
            raise ApiError(500, "CommandFailed", "exit code 137")
        yield b"two"

    monkeypatch.setattr(volume_reader, "read", read)
    kube = AsyncMock(get=AsyncMock(return_value=running("reader")))
    spec = {"nodeName": "a", "volumes": [{"persistentVolumeClaim": {"claimName": "model"}}]}
    server = {"metadata": {"name": "server-0"}, "spec": spec, **running("server")}
    claim = volume_reader.VolumeClaim("model", "default", "image", user=server)
    assert await volume_reader.read_files(kube, claim, "history") == b"one two"
    assert kube.create.call_args.args[0]["spec"]["nodeName"] == "a"
