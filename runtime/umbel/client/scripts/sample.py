"""Runs a script on spec.app.sample, up to its loop. A silo's own initial model could reveal its data."""

import contextlib
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Any

import numpy as np

from umbel.client.environment.user_process import StartedBy, UserProcess
from umbel.client.roles import TO_EVALUATE, ModelMaker, ModelRequest, Script, refuse_output
from umbel.client.scripts.job_checks import check_length, needs_optimizer_hooks
from umbel.client.scripts.process import ScriptProcess
from umbel.client.scripts.start import describe_start
from umbel.common.contracts.failure_codes import METRIC_NOT_POOLED
from umbel.common.contracts.script_length import SCRIPT_ROUNDS
from umbel.privacy.dp_sgd import DpSgd
from umbel.script.messages import JobConstants, LoopReached, ScriptTask
from umbel.sdk.api import Buffer, Frozen, Tensors, Unsuitable, Unsupported, WrongResult
from umbel.sdk.context import Context, call_of
from umbel.sdk.metric_rules import MetricRules
from umbel.sdk.plain_numbers import find_plain
from umbel.sdk.reported_metrics import as_count
from umbel.sdk.step_counter import StepCounter
from umbel.tensors.frozen import SCRIPT_FROZEN, ScriptFrozen
from umbel.tensors.layout import matches


def run_on_sample(
    script: Script,
    ctx: Context,
    task: ScriptTask | None = None,
    *,
    take: Callable[[LoopReached, str, Any], None] = lambda *_: None,
    dp_sgd: DpSgd | None = None,
) -> LoopReached:
    """Returns what the script says of itself at its loop. Raises Unsuitable.

    Args:
        task: An ``initial`` task for the script.
        take: Gets each tensor with which the script answers that task.
        dp_sgd: Lets the script check that its trainer suits DP-SGD.
    """
    sample = script.folder / script.command.sample
    if not sample.exists():
        raise Unsuitable(
            f"{sample} not found; specify a path relative to the manifest's folder", field="spec.app.sample"
        )
    start = describe_start(script, sample, ctx, UserProcess(StartedBy.SERVER), dp_sgd)
    try:
        with contextlib.closing(ScriptProcess(start, None)) as process:
            take_array = partial(take, process.started)
            if task:
                process.ask(task, {}, take_array, StepCounter())
            # A script without a loop runs to its end, so that a second `report` is found before the job starts.
            if reported := process.started.reported:
                own = {name: float(value) for name, value in reported.metrics.items()}
                finish = ScriptTask("finish", job=JobConstants(metrics=list(own)), published=own)
                process.ask(finish, {}, take_array, StepCounter())
    except Unsupported as error:
        raise Unsuitable(str(error), field="spec.app.script") from None
    return process.started


class SampleModelMaker(ModelMaker):
    """Makes the initial model by a run on the sample, and checks the job against what that run has shown."""

    def __init__(self, script: Script, request: ModelRequest, dp_sgd: DpSgd | None = None) -> None:
        self._script = script
        self._stored = request.stored
        self._dp_sgd = dp_sgd
        if "noisy_metrics" in request.training:  # the script trains nothing on the sample, so any clip serves
            self._dp_sgd = DpSgd(clip=1.0, limits=(), metrics=request.training["noisy_metrics"])
        self._sample: LoopReached | None = None  # after `initial`

    def initial(self, ctx: Context) -> Tensors:
        arrays = Tensors()

        def take(started: LoopReached, name: str, array: Any) -> None:
            if name not in started.frozen or is_needed(started, name):
                arrays[name] = array
            else:  # only the type and the shape are kept, so that this process holds no copy of a backbone
                stand_in = np.broadcast_to(np.zeros((), array.dtype), array.shape)
                arrays[name] = Frozen(stand_in, started.frozen[name])

        def is_needed(started: LoopReached, name: str) -> bool:
            """Whether a frozen weight is private, or a stopped simulation has sent it."""
            if not aliases:
                aliases.update({alias: names for names in started.model.tied for alias in names})
            return any(it in self._stored or matches(it, call_of(ctx).local_parameters) for it in aliases[name])

        aliases: dict[str, Sequence[str]] = {}
        self._sample = run_on_sample(self._script, ctx, ScriptTask("initial"), take=take, dp_sgd=self._dp_sgd)
        model = self._sample.model
        arrays |= {name: Buffer(arrays[name]) for name in model.buffers}
        for names in model.tied:
            if isinstance(arrays[names[0]], Frozen):
                arrays |= dict.fromkeys(names, arrays[names[0]])
        arrays.tied = [names for names in model.tied if len(names) > 1]
        arrays.addresses = model.addresses or {}
        arrays.settings = self._sample.settings
        return arrays

    @property
    def rounds(self) -> int:
        return (self._sample and self._sample.rounds) or 0

    @property
    def has_own_loop(self) -> bool:
        return self._sample is not None and self._sample.has_own_loop

    @property
    def imported_elsewhere(self) -> Sequence[str]:
        return self._sample.imported if self._sample else ()

    def describe(self, frozen_bytes: int) -> dict[str, Any]:
        assert self._sample is not None
        model = self._sample.model
        is_checkpointed = self._sample.has_trainer and not model.send_frozen
        frozen = ScriptFrozen(model.send_frozen, sorted(model.sent_frozen), frozen_bytes if is_checkpointed else 0)
        return {SCRIPT_FROZEN: frozen, SCRIPT_ROUNDS: self.rounds}

    def check_training(self, job: Context, zeros: Collection[str] | None, *, made: bool) -> None:
        """The manifest's checks have done all that needs no run of the script."""
        if self._sample is None:
            return
        check_length(self._sample.rounds, job)
        if needs_optimizer_hooks(job) and self._sample.model.addresses is None:
            raise Unsuitable(f"{job.strategy} needs a torch module; use FedAvg, or `federate`", field="spec.app.script")

    def check_initial_evaluation(self) -> None:
        if self._sample and not self._sample.has_trainer:
            raise Unsuitable(
                "a script with `rounds` has no validation before its first epoch; remove "
                "this field, and evaluate the initial model in a separate job with spec.rounds.total: 0, or use a "
                "trainer with `attach`",
                field="spec.evaluation.initial",
            )

    def check_evaluation(self, job: Mapping[str, Any] | None) -> None:
        if self._sample is None or self._sample.reported is None:
            return
        if job is None:
            fault = "`report` is called outside the loop over `rounds`"
            raise Unsuitable(f"{fault}; move it inside, {TO_EVALUATE}", field="spec.app.script")
        _check_report(*self._sample.reported, job)
        refuse_output(job)


def _check_report(examples: int, metrics: Mapping[str, float], job: Mapping[str, Any]) -> None:
    if job["has_initial_file"]:
        remedy = "load the file in the script and remove this field, or validate inside a loop over `rounds`"
        raise Unsuitable(
            f"a script that calls only `report` would not get this model; {remedy}", field="spec.model.initial"
        )
    if undeclared := sorted(metrics.keys() - set(job["metrics"])):
        raise Unsuitable(
            f"lacks {', '.join(undeclared)}, which the script passes to `report`; add it", field="spec.metrics"
        )
    if plain := find_plain(metrics, job["pooled_only"]):
        raise WrongResult(METRIC_NOT_POOLED, ", ".join(plain))
    count = as_count(examples)
    if count is None:
        raise Unsuitable(
            "the first argument of `report` is not an integer; pass the number of examples", field="spec.app.script"
        )
    try:
        MetricRules(is_evaluation_job=True, subgroups=job["subgroups"]).apply(count, dict(metrics))
    except Unsuitable as error:
        raise Unsuitable(f"on spec.app.sample, {error}", field="spec.app.script") from None
