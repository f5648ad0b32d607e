"""A server may end while a report is read from it. The API server and the pods are mocks here."""

import base64
import hashlib
import json
from collections.abc import AsyncIterator
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from umbel_operator.cli.results import job_results, volumes
from umbel_operator.kube import ApiError, volume_reader


def running(container: str) -> dict:
    return {"status": {"containerStatuses": [{"name": container, "state": {"running": {}}}]}}


def cut_by_the_servers_end(printed: bytes, monkeypatch: pytest.MonkeyPatch) -> volume_reader.VolumeClaim:
    """Returns a claim whose server ends after the first byte of a reading."""

    async def read(kube: object, namespace: str, pod: str, container: str, command: list[str]) -> AsyncIterator[bytes]:
        yield printed[:1]
        if container == "server":
            raise ApiError(500, "CommandFailed", "exit code 137")
        yield printed[1:]

    monkeypatch.setattr(volume_reader, "read", read)
    spec = {"nodeName": "a", "volumes": [{"persistentVolumeClaim": {"claimName": "model"}}]}
    server = {"metadata": {"name": "server-0"}, "spec": spec, **running("server")}
    return volume_reader.VolumeClaim("model", "default", "image", user=server)


async def test_a_reading_that_the_servers_end_cuts_is_repeated_on_its_node(monkeypatch: pytest.MonkeyPatch) -> None:
    claim = cut_by_the_servers_end(b"one two", monkeypatch)
    kube = AsyncMock(get=AsyncMock(return_value=running("reader")))
    assert await volume_reader.read_files(kube, claim, "history") == b"one two"
    assert kube.create.call_args.args[0]["spec"]["nodeName"] == "a"


async def test_the_results_of_an_analysis_are_read_again_too(monkeypatch: pytest.MonkeyPatch) -> None:
    printed = json.dumps({job_results.RESULT: base64.b64encode(b"{}").decode()}).encode()
    monkeypatch.setattr(volumes, "claim", AsyncMock(return_value=cut_by_the_servers_end(printed, monkeypatch)))
    kube = AsyncMock(get=AsyncMock(return_value=running("reader")))
    volume = Mock(digest=f"sha256:{hashlib.sha256(b'{}').hexdigest()}")
    assert await job_results.read(kube, volume, "image") == {job_results.RESULT: b"{}"}


async def test_the_readings_of_one_download_share_a_pod(monkeypatch: pytest.MonkeyPatch) -> None:
    claim = cut_by_the_servers_end(b"one two", monkeypatch)
    kube = AsyncMock(get=AsyncMock(return_value=running("reader")))
    async with volume_reader.SharedReader() as reader:
        for path in ("history", "origin"):
            assert await volume_reader.read_files(kube, replace(claim, shared=reader), path) == b"one two"
        kube.delete.assert_not_called()
    assert (kube.create.call_count, kube.delete.call_count) == (1, 1)


@pytest.mark.parametrize("has_room", [True, False])
async def test_a_pod_starts_beside_the_server_or_else_after_it(monkeypatch: pytest.MonkeyPatch, has_room: bool) -> None:
    claim = cut_by_the_servers_end(b"one two", monkeypatch)
    kube = AsyncMock(get=AsyncMock(return_value=running("reader")))
    kube.create.side_effect = None if has_room else ApiError(403, "Forbidden", "exceeded quota")
    async with volume_reader.SharedReader() as reader:
        await volume_reader.start_early(kube, replace(claim, shared=reader))
        assert kube.create.call_args.args[0]["spec"]["nodeName"] == "a"
        kube.create.reset_mock(side_effect=True)
        assert await volume_reader.read_files(kube, replace(claim, user=None, shared=reader), "history") == b"one two"
    assert (kube.create.call_count, kube.delete.call_count) == (0 if has_room else 1, 1)
