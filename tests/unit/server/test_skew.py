"""Hello of older and newer clients: served in the newest version that both sides speak, or told why not."""

import asyncio
import json
import math
from collections.abc import AsyncIterator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from umbel.client.protocol.messages import ranges
from umbel.manifest.fields.config import Settings
from umbel.rounds.engine import Engine
from umbel.server import messages
from umbel.server.handlers.federation_service import FederationService
from umbel.server.members.sessions import Sessions
from umbel.server.operator_control import OperatorControl
from umbel.server.telemetry.traffic import Traffic
from umbel.tensors.layout import Layout
from umbel.wire import umbel_pb2 as pb

from .things import SILOS, AcceptingDriver, job

LAYOUT = Layout.of({"w": np.zeros(1, np.float32)})


@pytest.fixture
def settings() -> Settings:
    return Settings({"rate": 1, "of": {"a": 1}}, {SILOS[0]: {"of": {"b": 2}}, SILOS[1]: {"secret": 3}})


@pytest.fixture
def service(settings: Settings, request: pytest.FixtureRequest) -> Iterator[FederationService]:
    """A service whose events go straight to a real engine. These tests need no round."""
    engine = Engine(job(), epoch=1, snapshot=None, members=frozenset(SILOS), now=0.0)
    strategy = SimpleNamespace(scalars={"training_loss"})
    driver: Any = SimpleNamespace(engine=engine, feed=lambda event: engine.handle(event, 0.0), strategy=strategy)
    driver.preflights = SimpleNamespace(due=lambda: False)
    driver.coordinator = AcceptingDriver(LAYOUT).coordinator
    spec = job().spec
    changes = getattr(request, "param", {})
    parts = {name: getattr(spec, name).model_copy(update=fields) for name, fields in changes.items()}
    made = job().model_copy(update={"spec": spec.model_copy(update=parts)})
    with ThreadPoolExecutor(1) as executor:
        yield FederationService(
            job=made,
            uid="uid",
            settings=settings,
            driver=driver,
            sessions=Sessions(),
            uploads=None,  # type: ignore[arg-type]  # nobody uploads
            traffic=Traffic(),
            executor=executor,
            layouts=(LAYOUT, LAYOUT),
        )


async def answered(service: FederationService, hello: pb.ClientMessage) -> pb.ServerMessage:
    """Returns the first answer to a client that sends this Hello and stays connected."""

    async def saying() -> AsyncIterator[pb.ClientMessage]:
        yield hello
        await asyncio.Event().wait()

    session = service.session(SILOS[0], saying())
    try:
        return await anext(session)
    finally:
        await session.aclose()


def hello(versions: Sequence[int]) -> pb.ClientMessage:
    return pb.ClientMessage(hello=pb.Hello(protocol_versions=versions))


@pytest.mark.parametrize(
    ("server", "client", "spoken"),
    [
        ((1,), [1], 1),
        ((1, 2), [1], 1),  # the previous minor version of a client at a newer hub
        ((1, 2), [1, 2], 2),
        ((1, 2), [2, 1], 2),
        ((1,), [1, 2], 1),  # a newer client at an older hub
        ((2, 3), [1, 2], 2),
    ],
)
async def test_the_newest_common_version_is_spoken(
    service: FederationService, monkeypatch: pytest.MonkeyPatch, server: tuple[int, ...], client: list[int], spoken: int
) -> None:
    monkeypatch.setattr(messages, "PROTOCOL_VERSIONS", server)
    assert (await answered(service, hello(client))).welcome.protocol_version == spoken


@pytest.mark.parametrize(("server", "client"), [((2, 3), [1]), ((1,), [2, 3]), ((1,), []), ((1,), [0])])
async def test_without_a_common_version_the_client_is_told_the_servers_versions(
    service: FederationService, monkeypatch: pytest.MonkeyPatch, server: tuple[int, ...], client: list[int]
) -> None:
    monkeypatch.setattr(messages, "PROTOCOL_VERSIONS", server)
    refused = (await answered(service, hello(client))).refused
    assert (refused.reason, refused.permanent) == (pb.NO_COMMON_VERSION, True)
    assert f"this server speaks {' and '.join(map(str, server))};" in refused.message


@pytest.mark.parametrize("version", ["0.10.0", "0.10.9", "0.2.11", "unknown", ""])
async def test_a_python_client_of_an_unsupported_release_is_refused(service: FederationService, version: str) -> None:
    old = pb.Hello(protocol_versions=[1], software=f"umbel-python/{version}")
    refused = (await answered(service, pb.ClientMessage(hello=old))).refused
    assert (refused.reason, refused.permanent) == (pb.NO_COMMON_VERSION, True)
    assert f"client has Umbel {version}, and the server needs 0.11 or newer" in refused.message


@pytest.mark.parametrize("software", ["umbel-python/0.11.0", "umbel-python/0.11.0rc1", "umbel-python/1.0", "my-c/0.1"])
async def test_supported_and_foreign_clients_are_welcome(service: FederationService, software: str) -> None:
    other = pb.Hello(protocol_versions=[1], software=software)
    assert (await answered(service, pb.ClientMessage(hello=other))).HasField("welcome")


@pytest.mark.parametrize("service", [{"evaluation": {"initial": True}, "app": {"script": "train.py"}}], indirect=True)
async def test_a_client_whose_trainer_would_skip_the_initial_model_is_refused(service: FederationService) -> None:
    refused = (await answered(service, hello([1]))).refused
    assert refused.permanent
    assert "spec.evaluation.initial" in refused.message


@pytest.mark.parametrize("service", [{"compression": {name: "Int4"}} for name in ("updates", "model")], indirect=True)
async def test_a_client_that_does_not_know_int4_is_refused_for_good(service: FederationService) -> None:
    refused = (await answered(service, hello([1]))).refused
    assert refused.permanent
    assert "spec.compression has Int4, which this client does not support" in refused.message


async def test_a_client_is_told_the_names_that_count_and_their_ranges(service: FederationService) -> None:
    welcome = (await answered(service, hello([1]))).welcome
    assert ranges(welcome) == {
        "loss": (-math.inf, math.inf),
        "accuracy": (0, 1),
        "training_loss": (-math.inf, math.inf),
    }
    assert ranges(pb.Welcome()) == {}  # from a server that does not say


async def test_a_silo_is_told_its_own_settings_and_no_others(service: FederationService) -> None:
    welcome = (await answered(service, hello([1]))).welcome
    assert json.loads(welcome.config_json) == {"rate": 1, "of": {"a": 1, "b": 2}}


async def test_a_silo_that_joins_later_is_told_what_the_operator_has_said_since(
    service: FederationService, settings: Settings
) -> None:
    publication: Any = None
    driver: Any = None
    control = OperatorControl(driver, publication, settings, lambda *_, **__: None)  # type: ignore[arg-type]
    control.set_settings({SILOS[0]: {"rate": 3}})
    welcome = (await answered(service, hello([1]))).welcome
    assert json.loads(welcome.config_json) == {"rate": 3, "of": {"a": 1}}
