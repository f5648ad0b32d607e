"""Estimates how many bytes a round sends and how long it takes."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from umbel.errors import CliError
from umbel.job import FederatedJob
from umbel.report.units import in_bytes, in_percent, in_seconds
from umbel.runner.planning.transfer_time import transfers
from umbel.server.storage.tensors import NAMES
from umbel.tensors import codecs
from umbel.tensors.layout import Layout

SLOW_LINK = 100e6 / 8  # bytes per second: 100 Mbit/s, as a hospital may have


@dataclass(frozen=True, slots=True)
class ModelSize:
    """The size of a model and of what is sent of it.

    Attributes:
        whole: The bytes of the model.
        down: The bytes of the model as it is sent to the silos.
        up: The bytes of an update.
        sent: The bytes of an update as it is encoded on the network.
        stays: The bytes of the tensors that never leave a silo, because they are frozen or private.
    """

    tensors: int
    values: int
    whole: int
    down: int
    up: int
    sent: int
    stays: int = 0


def model_size(job: FederatedJob, folder: Path) -> ModelSize | None:
    """Run the app's `initial` in a child process, and measure its model. Returns None if the model comes from a file.

    Raises CliError if the client cannot be imported or `initial` fails.
    """
    if job.spec.model.initial.from_ != "App":
        return None
    with tempfile.TemporaryDirectory() as scratch:
        file, config = Path(scratch) / "initial.safetensors", Path(scratch) / "config.json"
        config.write_text(json.dumps(dict(job.spec.app.config)), "utf-8")
        child = subprocess.run(
            [
                *(sys.executable, "-m", "umbel.client.initial", "--client", job.spec.app.client),
                *("--seed", str(job.spec.seed), "--config", f"@{config}"),
                *("--local-parameters", json.dumps(list(job.spec.model.local_parameters))),
                *("--path", str(folder), "--out", str(file)),
            ],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env={**os.environ, "OMP_NUM_THREADS": "1"},
            check=False,
        )
        if child.returncode != 0:
            said = child.stdout.decode("utf-8", "replace").strip().splitlines()
            fault = said[-1].removeprefix("umbel: ") if said else f"exit code {child.returncode}"
            raise CliError(fault if fault.startswith("spec.") else f"spec.app.client: {job.spec.app.client}: {fault}")
        compression = job.over().spec.compression
        size = measure(file, codecs.named(compression.updates), codecs.named(compression.model))
        return replace(size, sent=8 * size.values) if job.spec.privacy.secure_aggregation else size


def measure(file: Path, updates: str = "", model: str = "") -> ModelSize:
    """Returns the sizes of the model in a safetensors file. Only the header is read. ``updates``, ``model``: their
    codecs."""
    with file.open("rb") as opened:
        header = json.loads(opened.read(int.from_bytes(opened.read(8), "little")))
    tensors = {name: entry for name, entry in header.items() if name != "__metadata__"}
    layout = Layout.build((name, NAMES[t["dtype"]], tuple(t["shape"]), False) for name, t in tensors.items())
    return ModelSize(
        tensors=len(layout.tensors),
        values=sum(t.count for t in layout.tensors),
        whole=layout.nbytes,
        down=codecs.encoded_length(model, layout),
        up=layout.update_layout().nbytes,
        sent=codecs.encoded_length(updates, layout.update_layout()),
        stays=int(header.get("__metadata__", {}).get("stays", 0)),
    )


def estimate(job: FederatedJob, size: ModelSize | None, link: float | None = None) -> Iterator[str]:
    """Yields the lines of the estimate.

    Args:
        size: The model's size, or None if it is not known yet.
        link: The bytes per second between a silo and the server.
    """
    rounds, evaluation = job.spec.rounds, job.spec.evaluation
    silos, updates = len(job.spec.silos or ()), rounds.updates or 0
    yield "A round, estimated:"
    if size is None:
        yield "  bytes: not known before the file in spec.model.initial.uri is read"
    else:
        all_evaluate = evaluation.every_rounds == 1
        receivers = silos if all_evaluate else updates
        why = "every silo evaluates each model" if all_evaluate else "at least; more silos may be invited"
        yield f"  model: {size.tensors} tensors, {size.values:,} values, {in_bytes(size.whole)}"
        if size.stays:
            yield f"  stays in the silos: {in_bytes(size.stays)}, frozen or in spec.model.localParameters"
        yield f"  down: {in_bytes(size.down * receivers)} ({receivers} silos get each new model once; {why})"
        yield f"  up: {in_bytes(size.sent * updates)} ({updates} updates of {in_bytes(size.sent)})"
        yield from _saved(job, size, updates, receivers)
        if link is not None:
            yield from transfers(job, size.down, size.sent, link, held=size.up)
        else:
            slow = in_seconds((size.down + size.sent) / SLOW_LINK)
            yield f"  transfer: negligible on one machine; over a silo's link of 100 Mbit/s {slow} (--link: another)"
    yield "  time: the training time is not known beforehand, but it is limited:"
    yield f"    opening: at once if {updates} silos are connected, otherwise up to {in_seconds(rounds.gather_seconds)}"
    grace = in_seconds(rounds.grace_seconds or 0)
    yield f"    training: at most {in_seconds(rounds.timeout_seconds)}; silos are told {grace} before the end"
    if evaluation.every_rounds:
        every = "every round" if evaluation.every_rounds == 1 else f"every {evaluation.every_rounds} rounds"
        yield f"    evaluation {every}: at most {in_seconds(evaluation.timeout_seconds)}"
    yield f"  the whole job: {rounds.total} rounds, at most {in_seconds(job.spec.active_deadline_seconds)}"


def _saved(job: FederatedJob, size: ModelSize, updates: int, receivers: int) -> Iterator[str]:
    """Yields what spec.compression saves, and its price."""
    up, down = max(0, size.up - size.sent) * updates, (size.whole - size.down) * receivers
    codec = codecs.named(job.over().spec.compression.updates)
    if up or down:
        error = codecs.usual_error(codec) if codec else 0.0
        price = f"; rounding changes an update by about {in_percent(error)} of its norm" if error else ""
        yield f"  saved by encoding: {in_bytes(up)} up, {in_bytes(down)} down{price}"
    if job.spec.compression.updates == "Auto" and len(job.spec.server.transports) > 1:
        yield "  updates are whole over gRPC and Int8 over HTTP; the silos' own clients use the first transport"
