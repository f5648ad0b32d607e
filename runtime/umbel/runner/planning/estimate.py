"""Estimates how many bytes a round sends, how long it takes, and which resources the job needs."""

import asyncio
import contextlib
import json
import os
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from umbel.common.contracts.error_lines import find_container_error
from umbel.common.contracts.failure_report import describe_end
from umbel.common.contracts.initial_fault import InitialFault
from umbel.common.contracts.script_length import SCRIPT_ROUNDS, expected_total
from umbel.common.processes.popen import running_module
from umbel.errors import CliError
from umbel.job import FederatedJob
from umbel.manifest.resolve import gather_seconds, longest_evaluation_seconds, longest_round_seconds
from umbel.report.units import in_bytes, in_percent, in_seconds
from umbel.runner.planning.transfer_time import round_times, transfer_times
from umbel.server.initial_model import InitialModelError, initial_model, training_of
from umbel.server.storage.model_uri import ModelUriError, local_path
from umbel.sizing.advice import resource_warnings, timeout_warnings
from umbel.sizing.job import JobNeeds, job_needs, most_ranks
from umbel.sizing.need import as_quantity
from umbel.sizing.silo import ADAMW_COPIES, with_checkpoints
from umbel.tensors import codecs
from umbel.tensors.file_format import NAMES
from umbel.tensors.frozen import ScriptFrozen, describe_sent
from umbel.tensors.layout import Layout, LayoutError

SLOW_LINK = 100e6 / 8  # bytes per second: 100 Mbit/s, as a hospital may have


@dataclass(frozen=True, slots=True)
class ModelSize:
    """The ``layout`` of the shared model, and in ``stays`` the bytes of the frozen and private tensors."""

    layout: Layout
    stays: int = 0
    script_frozen: ScriptFrozen = field(default_factory=ScriptFrozen)
    script_rounds: int = 0  # on the sample; 0 if unknown


def model_size(job: FederatedJob, folder: Path) -> ModelSize | None:
    """Measures the job's initial model. Returns None if it comes from a file that is not on this machine.

    Raises CliError if the client cannot be imported or `initial` fails.
    """
    if job.spec.model.initial.from_ != "App":
        return _size_of_checkpoint(job, folder)
    with write_initial(job, folder) as file:
        return measure(file)


@contextlib.contextmanager
def write_initial(job: FederatedJob, folder: Path, variables: Mapping[str, str] | None = None) -> Iterator[Path]:
    """Yields a temporary file with the model of the job's code, made with these added variables. Raises CliError."""
    with tempfile.TemporaryDirectory() as scratch:
        file = Path(scratch) / "initial.safetensors"
        config = Path(scratch) / "config.json"
        config.write_text(json.dumps(dict(job.spec.settings().common)), "utf-8")
        arguments = [
            *("--client", job.spec.app.reference, "--seed", str(job.spec.seed), "--config", f"@{config}"),
            *("--local-parameters", json.dumps(list(job.spec.model.local_parameters))),
            *("--training", json.dumps(training_of(job))),
            *("--path", str(folder), "--out", str(file)),
        ]
        environment = {**os.environ, "OMP_NUM_THREADS": "1", **(variables or {})}
        with running_module(
            "umbel.client.initial", arguments, environment, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE
        ) as child:
            _, output = child.communicate()
        if child.returncode != 0:
            printed = output.decode("utf-8", "replace")
            last_line = printed.strip().rpartition("\n")[2]
            fault = find_container_error(printed) or last_line or f"exit code {child.returncode}"
            if child.returncode < 0:
                fault = f"the process that ran `initial` {describe_end(child.returncode)}"
            has_field = child.returncode > 0 and (InitialFault.read(printed) or InitialFault()).field
            raise CliError(fault if has_field else f"spec.app.client: {job.spec.app.client}: {fault}")
        yield file


def _size_of_checkpoint(job: FederatedJob, folder: Path) -> ModelSize | None:
    """Reads the checkpoint as the server does, so that frozen and private tensors do not count. Raises CliError."""
    try:
        path = local_path(str(job.spec.model.initial.uri))
        if path is None or not (folder / path).exists():
            return None
        found = asyncio.run(initial_model(job, [str(folder)], [folder], check=True))
        layout = found.layout(found.arrays).without(job.spec.model.local_parameters)
        return ModelSize(layout, script_frozen=found.script_frozen, script_rounds=found.script_rounds)
    except (InitialModelError, ModelUriError, LayoutError) as error:
        raise CliError(str(error)) from None


def measure(file: Path) -> ModelSize:
    """Returns the size of the model in a safetensors file. Only the header is read."""
    with file.open("rb") as opened:
        header = json.loads(opened.read(int.from_bytes(opened.read(8), "little")))
    metadata = header.pop("__metadata__", {})
    buffers = set(json.loads(metadata.get("buffers", "[]")))
    layout = Layout.build((name, NAMES[t["dtype"]], tuple(t["shape"]), name in buffers) for name, t in header.items())
    stays, script_rounds = (int(metadata.get(key, 0)) for key in ("stays", SCRIPT_ROUNDS))
    return ModelSize(layout, stays, ScriptFrozen.read(metadata), script_rounds)


def estimate(job: FederatedJob, size: ModelSize | None, link: float | None = None, ranks: int = 0) -> Iterator[str]:
    """Yields the lines of the estimate.

    Args:
        size: The model's size, or None if it is not known yet.
        link: The bytes per second between a silo and the server.
        ranks: Those of each silo, if not the most that the manifest requests.
    """
    rounds = job.spec.rounds
    evaluation = job.spec.evaluation
    updates = rounds.updates or 0
    needs = (
        job_needs(job, size.layout, ranks, checkpointed_frozen=size.script_frozen.checkpoint_bytes) if size else None
    )
    yield "A round, estimated:"
    if size is None or needs is None:
        yield "  bytes: unknown; for an estimate, point spec.model.initial.uri to a copy on this machine"
    else:
        yield from _traffic(job, size, needs, link)
        yield from round_times(needs, link or SLOW_LINK)
    yield "  time: the training time is not known in advance, but has these limits:"
    gather = in_seconds(gather_seconds(job.spec))
    yield f"    opening: immediately if {updates} silos are connected, otherwise up to {gather}"
    grace = in_seconds(rounds.grace_seconds or 0)
    longest = longest_round_seconds(job.spec)
    yield f"    training: at most {in_seconds(longest)}; silos are notified {grace} before the end"
    if longest > rounds.timeout_seconds:
        yield f"      after {in_seconds(rounds.timeout_seconds)}, only while a connected silo is still working"
    if evaluation.every_rounds:
        every = "every round" if evaluation.every_rounds == 1 else f"every {evaluation.every_rounds} rounds"
        if evaluation.initial:
            every = f"before round 1 and {every}"
        yield f"    evaluation {every}: at most {in_seconds(longest_evaluation_seconds(job.spec))}"
    total = expected_total(rounds.total, size.script_rounds if size else 0)
    length = "as many rounds as the script has" if total is None else f"{total} rounds"
    yield f"  the whole job: {length}, at most {in_seconds(job.spec.active_deadline_seconds)}"
    if needs is not None:
        yield from _resources(job, needs, link or SLOW_LINK, ranks or most_ranks(job))


def _traffic(job: FederatedJob, size: ModelSize, needs: JobNeeds, link: float | None) -> Iterator[str]:
    layout = size.layout
    transfers = needs.transfers
    updates = transfers.updates
    all_evaluate = job.spec.evaluation.every_rounds == 1
    receivers = len(job.spec.silos) if all_evaluate else updates
    why = "every silo evaluates each model" if all_evaluate else "at least; more silos may be invited"
    values = sum(tensor.count for tensor in layout.tensors)
    yield f"  model: {len(layout.tensors)} tensors, {values:,} values, {in_bytes(layout.nbytes)}"
    if size.stays:
        yield f"  stays in the silos: {in_bytes(size.stays)}, frozen or in spec.model.localParameters"
    notice = describe_sent(layout, size.script_frozen.sent)
    if notice and job.spec.rounds.total:
        yield f"  notice: {notice}"
    yield f"  download: {in_bytes(transfers.down * receivers)} ({receivers} silos get each new model once; {why})"
    if job.spec.compression.model == "Int4":
        yield f"    in round 1 and after a restart, a silo gets the whole model: {in_bytes(transfers.exact)}"
    yield f"  upload: {in_bytes(transfers.up * updates)} ({updates} updates of {in_bytes(transfers.up)})"
    saved_up = max(0, layout.update_layout().nbytes - transfers.up) * updates
    yield from _saved(job, saved_up, (transfers.exact - transfers.down) * receivers)
    if link is not None:
        yield from transfer_times(job, needs, link)
    else:
        slow = in_seconds((transfers.down + transfers.up) / SLOW_LINK)
        yield f"  transfer: negligible on one machine; over a silo's link of 100 Mbit/s {slow} (change with --link)"


def _resources(job: FederatedJob, needs: JobNeeds, link: float, ranks: int) -> Iterator[str]:
    yield "Resources, estimated:"
    silo = f"a silo with {ranks} ranks" if ranks > 1 else "a silo"
    for who, (memory, volume) in (
        ("the server", (needs.server_memory, needs.server_volume)),
        (f"{silo}, besides what your training needs", needs.silo),
    ):
        yield f"  {who}: {as_quantity(memory.peak)} of memory, {as_quantity(volume.peak)} on its volume"
    for line in _unknown_needs(job, needs, ranks):
        yield f"    not included: {line}"
    for warning in (*resource_warnings(job, needs), *timeout_warnings(job, needs.transfers, link)):
        yield f"  warning: {warning}"


def _unknown_needs(job: FederatedJob, needs: JobNeeds, ranks: int) -> Iterator[str]:
    """Yields what a silo needs beyond the estimate, depending on the user's code."""
    model = needs.transfers.exact
    if job.spec.app.script:
        for what, nbytes in (("the objects in `keep`", ADAMW_COPIES * model), ("a trainer", needs.trainer_checkpoint)):
            total = as_quantity(with_checkpoints(needs.silo.volume, nbytes).peak)
            yield f"the checkpoints of {what}; with AdamW, the volume (state.size) then needs {total} in all"
        return
    yield "ctx.state, private tensors and a persistent optimizer: twice in memory, and 4 times on its volume"
    if ranks > 1:
        yield f"{as_quantity((ranks - 1) * needs.silo.memory.least)} of memory, unless the client uses `parallel`"


def _saved(job: FederatedJob, up: int, down: int) -> Iterator[str]:
    """Yields the bytes that spec.compression saves in each direction, and its price."""
    codec = codecs.named(job.over().spec.compression.updates)
    if up or down:
        error = codecs.usual_error(codec) if codec else 0.0
        price = f"; rounding changes an update by about {in_percent(error)} of its norm" if error else ""
        yield f"  saved by encoding: {in_bytes(up)} of uploads, {in_bytes(down)} of downloads{price}"
    if job.spec.compression.updates == "Auto" and len(job.spec.server.transports) > 1:
        yield "  updates are whole over gRPC and Int8 over HTTP; the silos' own clients use the first transport"
