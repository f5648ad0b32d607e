"""Runs a private job with each noised sum replaced by a fixed value, and returns all that its adversary sees.

The real server and clients run in this process, and talk over loopback. The replacement needs no knowledge of where
Umbel sums: the noise is fixed, and so large that adding an exact sum changes none of its bits. Whatever still depends
on the data has gone around the noise. The same code therefore works with release 0.6.0:

    PYTHONPATH=<its runtime>:tests python -m neighbors.observing FOLDER < datasets.json

Under secure aggregation the masks are zero, so that the messages show all that a sum could have of a silo.
"""

import asyncio
import io
import json
import re
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
from google.protobuf import text_format
from manifests import job_manifest, silo_entries
from safetensors.numpy import load_file

import umbel
from umbel.client.usercode.request_loop import serve
from umbel.common.processes.child import StartedProcess
from umbel.job import Metric, load, resolve
from umbel.privacy.noise import Noise
from umbel.report import page, records
from umbel.secure_aggregation import masks
from umbel.server.job_server import JobServer
from umbel.server.options import Options
from umbel.server.starting_state import StartingState
from umbel.server.telemetry.logs import Log
from umbel.tensors.layout import Layout
from umbel.wire import pki
from umbel.wire import umbel_pb2 as pb
from umbel.wire.registry import transport_for

try:
    from umbel.client.channel.process import Process
    from umbel.client.channel.requests import ClientSetup
    from umbel.client.connection.training_member import TrainingMember
    from umbel.client.privacy.protection import Protection
    from umbel.client.work.user_code import UserCode
    from umbel.server.storage.checkpoint_store import CheckpointStore
    from umbel.status.server import encode_status
except ModuleNotFoundError:  # release 0.6.0
    from umbel.client.protection import Protection
    from umbel.client.training_member import TrainingMember
    from umbel.client.usercode.process import Process
    from umbel.client.usercode.remote import UserCode
    from umbel.client.usercode.requests import ClientSetup
    from umbel.server.storage.checkpoint import CheckpointStore

    encode_status = dict  # its status is JSON already

HUGE = 2.0**80
ROUNDS = 2
WEIGHTS = 40_000  # enough for an update to be compressed
AUTHORITY = pki.Authority.generate()
SERVER_NAME = pki.server_name("neighbors", "default")
MEAN = {"mean": True} if "mean" in Metric.model_fields else {}  # release 0.6.0 lacks the field
METRICS = [
    {"name": name, "min": 0, "max": 1, "better": "Higher", **MEAN} for name in ("accuracy", "recall", "auc", "score")
]
CLOCKS = re.compile(r"seconds|^(time|started|finished|ended|created)$", re.IGNORECASE)


class Member(umbel.Client):
    """``data``: its ``step``, the ``spread`` of its update, its ``metrics``, and the ``labels`` for pooled ones."""

    def __init__(self, data: dict[str, Any]) -> None:
        self._data = data

    def initial(self, ctx):
        return {"w": np.zeros(WEIGHTS)}

    def num_examples(self, ctx):
        return 20

    def fit(self, parameters, ctx):
        parameters["w"] += np.random.default_rng(0).normal(self._data["step"], self._data["spread"], WEIGHTS)
        return umbel.Update(parameters, self._data["metrics"])

    def evaluate(self, parameters, ctx):
        labels = self._data["labels"] * 10
        pooled = {"recall": umbel.metrics.recall(labels, [1] * 20), "auc": umbel.metrics.auc(labels, [0.3, 0.6] * 10)}
        # The metrics may be lacking for only one model, so that the set of those who report them changes.
        return umbel.Evaluation(20, pooled | (self._data["metrics"] if ctx.round == ROUNDS else {"accuracy": 0.5}))


def observe_members(folder: Path, datasets: list[dict[str, Any]]) -> dict[str, Any]:
    apps = {f"s{index}": Member(data) for index, data in enumerate(datasets)}
    seen = observe(folder, "Member", apps, {"w": np.zeros(WEIGHTS)}, compression={"updates": "Int8"})
    del seen["messages"]  # the server is trusted
    return seen


def observe(
    folder: Path, unit: str, apps: dict[str, umbel.Client], model: dict, *, masked: bool = False, **spec: Any
) -> dict[str, Any]:
    budget = {"unit": unit, "epsilon": 4, "delta": 1e-6, "clip": 1}
    spec |= {
        "app": {"client": "unused:app"},
        "rounds": {"total": ROUNDS, "quorum": len(apps), "timeoutSeconds": 600},
        "metrics": METRICS,
        "model": {"keep": {"metric": "accuracy"}},
        "privacy": {"differentialPrivacy": budget, "minCohort": 1, "allowSmallCohort": True, "minExamples": 2},
        "silos": silo_entries(apps, "data"),
    }
    if masked:
        spec["privacy"] |= {"secureAggregation": "Everyone", "minCohort": len(apps)}
    (folder / "server").mkdir(parents=True)
    (folder / "job.yaml").write_text(json.dumps(job_manifest("neighbors", spec, namespace="default")))
    with patch.object(Noise, "normal", _fixed_noise), patch.object(masks, "MaskStreams", ZeroMasks):
        seen = asyncio.run(_run_job(folder, apps, model))
    if masked:  # the steps of a sum run beside a task, so the clock decides on their order
        seen["messages"] = {silo: sorted(messages) for silo, messages in seen["messages"].items()}
    return seen


class ZeroMasks(masks.MaskStreams):
    def __init__(self, _masks: object, long_numbers=()) -> None:
        super().__init__([], long_numbers)


def _fixed_noise(noise: Noise, count: int, *stream: object) -> np.ndarray:
    """The first model's accuracy comes out lowest, so that the second is better."""
    return np.full(count, -HUGE if stream == ("evaluate", 1, "accuracy") else HUGE)


async def _run_job(folder: Path, apps: dict[str, umbel.Client], model: dict) -> dict[str, Any]:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(len(apps) + 4))  # each client keeps a thread
    log = io.StringIO()
    server = _make_server(folder, model, Log(log))
    messages: dict[str, list[str]] = {silo: [] for silo in apps}
    async with asyncio.TaskGroup() as parties:
        serving = parties.create_task(server.serve())
        while not (folder / "endpoints.json").exists():  # noqa: ASYNC110 - a file has no event
            await asyncio.sleep(0.01)
        url = json.loads((folder / "endpoints.json").read_text())["federation"]
        for silo, app in apps.items():
            parties.create_task(_make_client(folder, silo, app, url, messages[silo]).run())
    assert serving.result() == "Complete", log.getvalue()
    return _collect(folder, server, log.getvalue()) | {"messages": messages}


def _make_server(folder: Path, model: dict, log: Log) -> JobServer:
    AUTHORITY.issue(folder / "tls", pki.server_id(pki.TRUST_DOMAIN, "default", "neighbors"), [SERVER_NAME])
    options = Options(
        job=folder / "job.yaml",
        state=folder / "server",
        uid="uid",
        listen=("https://127.0.0.1:0",),
        tls=folder / "tls",
        admin="127.0.0.1:0",
        http="127.0.0.1:0",
        trust_domain=pki.TRUST_DOMAIN,
        operator=None,
        observer=None,
        endpoints=folder / "endpoints.json",
        paths=(),
    )
    layout = Layout.of(model)
    layout.pack(model, packed := layout.empty())
    store = CheckpointStore(options.state / "checkpoints", "uid", 1)
    start = StartingState(store, layout, layout.update_layout(), packed)
    return JobServer(options, resolve(load(options.job)), 1, start, log)


def _make_client(folder: Path, silo: str, app: umbel.Client, url: str, messages: list[str]) -> TrainingMember:
    state = folder / silo
    credentials = AUTHORITY.issue(state / "tls", pki.silo_id(pki.TRUST_DOMAIN, silo))

    async def connect() -> Recording:
        return Recording(await transport_for(url).connect(url, credentials, SERVER_NAME), messages)

    process = Process(ClientSetup("unused:app", silo, str(state), "data"), partial(_start_in_thread, app))
    protection = Protection(folder / "job.yaml", silo, state, credentials)
    return TrainingMember(UserCode(process, state), connect, protection=protection)


async def _start_in_thread(app: umbel.Client, setup: ClientSetup, connection: socket.socket, shared) -> StartedProcess:
    ended = asyncio.ensure_future(asyncio.to_thread(serve, connection.dup(), shared, app))
    return StartedProcess(ended, lambda: None)


class Recording:
    """A connection or a session that writes down what the silo sends."""

    def __init__(self, inner: Any, messages: list[str]) -> None:
        self._inner = inner
        self._messages = messages

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    def __aiter__(self):
        return aiter(self._inner)

    async def session(self) -> Recording:
        return Recording(await self._inner.session(), self._messages)

    async def send(self, message) -> None:
        if not message.HasField("heartbeat"):  # only the clock decides on those
            self._messages.append(text_format.MessageToString(_without_secrets(message)))
        await self._inner.send(message)

    async def get_model(self, request, into):
        self._messages.append(text_format.MessageToString(request))
        return await self._inner.get_model(request, into)

    async def put_evaluation(self, report):
        self._messages.append(text_format.MessageToString(report))
        return await self._inner.put_evaluation(report)

    async def put_update(self, header, frames):
        self._messages += [text_format.MessageToString(header), *[frame.hex() async for frame in frames()]]
        return await self._inner.put_update(header, frames)


def _without_secrets(message: pb.ClientMessage) -> pb.ClientMessage:
    """Returns a copy without a secure sum's keys, shares and signatures, which are new in every run."""
    copy = pb.ClientMessage.FromString(message.SerializeToString())
    step = copy.sum
    match step.WhichOneof("step"):
        case "keys":
            keys = pb.SiloKeys.FromString(step.keys.keys)
            for name in ("mask_key", "seal_key", "seed_digest"):
                keys.ClearField(name)
            step.keys.CopyFrom(pb.SignedKeys(keys=keys.SerializeToString()))
        case "confirm":
            step.confirm = b""
        case "shares" | "reveal" as name:
            shares = getattr(step, name).of
            shares.update({silo: bytes(len(share)) for silo, share in shares.items()})
    return copy


def _collect(folder: Path, server: JobServer, log: str) -> dict[str, Any]:
    def read(text: str) -> Any:
        text = re.sub(r"127\.0\.0\.1:\d+", "", text.replace(str(folder), ""))
        return json.loads(text, object_hook=_without_clocks)

    status = encode_status(server._publication.status(server._driver.view()))
    history = [read(line) for line in (folder / "server/history.jsonl").read_text().splitlines()]
    model_records = {str(path.relative_to(folder)): read(path.read_text()) for path in folder.rglob("*record*.json")}
    assert model_records
    report = page.Report("neighbors", status["phase"], status["reason"], ROUNDS, {}, [*map(records.parse, history)])
    series = server._exposition(None).decode().splitlines()
    return {
        "history": history,
        "status": read(json.dumps(status)),
        "metrics": sorted(
            line for line in series if line.startswith("fl_") and not re.search("seconds|_created", line)
        ),
        "log": [read(line) for line in log.splitlines()],
        "report": page.render(replace(report, warnings=list(status.get("warnings", {}).values()))),
        "records": model_records,
        "model": {name: values.tobytes() for name, values in load_file(status["model"]["path"]).items()},
    }


def _without_clocks(fields: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if not CLOCKS.search(name)}


def list_differences(one: Any, other: Any, path: str = "") -> list[str]:
    """Returns the paths, such as /history/0/noise, at which two observations differ."""
    if isinstance(one, list) and isinstance(other, list):
        one, other = dict(enumerate(one)), dict(enumerate(other))
    if isinstance(one, dict) and isinstance(other, dict):
        return [at for key in one | other for at in list_differences(one.get(key), other.get(key), f"{path}/{key}")]
    return [] if one == other else [f"{path}: {one!r:.150} != {other!r:.150}"]


if __name__ == "__main__":
    runs = [observe_members(Path(sys.argv[1], str(index)), data) for index, data in enumerate(json.load(sys.stdin))]
    print(*list_differences(*runs), sep="\n")
