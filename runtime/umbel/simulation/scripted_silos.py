"""Simulates the silos of a job with a script. Each has the script in a process of its own, as a real silo does.

In the baseline `local`, each script gets its own metrics back in place of the pooled ones. In the baseline `central`,
one more script trains on all data, and those of the silos only validate its models, as in test silos.
"""

import contextlib
import tempfile
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path

from umbel.client.environment.user_process import StartedBy
from umbel.client.roles import Script
from umbel.client.scripts import probe
from umbel.client.scripts.client import ScriptClient, ScriptSettings
from umbel.client.scripts.stores import PackedCheckpoints
from umbel.common.contracts import job_states
from umbel.core.caller import describe_remark
from umbel.core.example_dp import make_dp_sgd_settings
from umbel.core.task_batch import FailedCall, JoinedJob, Measurement, TaskBatch
from umbel.sdk.api import Done, DoneAfterLateReport, FailedAfterLoop, ScriptFailed, Unsupported, WrongResult
from umbel.sdk.call import Call
from umbel.sdk.context import Context, changed
from umbel.sdk.seeding import derive_secret
from umbel.sdk.step_counter import StepCounter
from umbel.simulation.clients import SCRIPT_ENDED, ClientError
from umbel.simulation.complaints import describe_fault
from umbel.simulation.one_by_one import OneByOne
from umbel.simulation.settings import CENTRAL, FILE, SimulationPlan
from umbel.simulation.simulator import Simulator


class ScriptedSilos(OneByOne):
    """The silos of the manifest, each with its running script. Their output goes to their state directories."""

    is_trial = False  # it trains one silo alone in place of the job, and not as a baseline

    def __init__(self, script: Script, plan: SimulationPlan, job: JoinedJob, *, restarts: bool = False) -> None:
        self._script = script
        self._is_closing = False
        dp_sgd = make_dp_sgd_settings(job.noise, job.ranges) if job.noise else None
        self._settings = ScriptSettings(
            StartedBy.SIMULATION,
            dp_sgd=dp_sgd,
            restarts=restarts,
            has_checks=job.checks_script,
            is_ending=lambda: self._is_closing,
        )
        self._scripts: dict[str, ScriptClient] = {}  # by silo
        self.keeps_best = plan.job.spec.model.keep is not None
        has_masks = plan.job.spec.privacy.secure_aggregation is not None and not plan.baseline
        unused = ScriptClient(script, self._settings, PackedCheckpoints(Path(), ""))  # `_app` makes no copies of it
        super().__init__(unused, plan, replace(job, has_masks=has_masks))
        self._own: dict[str, Mapping[str, float]] = {}  # the last value of each metric, by silo
        self._test_folder: Path | None = None  # see `as_test_silos`

    def _app(self, silo: str) -> ScriptClient:
        if silo not in self._scripts:
            names = [listed.name for listed in self.plan.job.spec.silos]  # they take the machine's GPUs in this order
            settings = replace(
                self._settings,
                first_gpu=names.index(silo) if silo in names else 0,
                only_tests=self._test_folder is not None,
                salt=derive_secret(self.job.seed, silo) if self.plan.separates_scripts else 0,
            )
            store = PackedCheckpoints(self.context(silo).state_dir or Path(), silo)
            self._scripts[silo] = ScriptClient(self._script, settings, store)
        return self._scripts[silo]

    def client(self, silo: str) -> ScriptClient:
        if silo not in self._scripts:
            self._app(silo).num_examples(self._make_counting_context(silo))
        return self._app(silo)

    def check_first(self, work: TaskBatch) -> None:
        """Probes the first silo that trains, in a process and a folder that are thrown away."""
        spec = self.plan.job.spec
        silo = next((listed.name for listed in spec.silos if listed.role != "Evaluate"), None)
        is_repetition = self._settings.restarts or (self.plan.baseline and not self.is_trial)
        if (
            not (silo and self._settings.has_checks and self.plan.probes_script and spec.evaluation.every_rounds)
            or is_repetition
        ):
            return
        losses: list[float] = []
        with tempfile.TemporaryDirectory(prefix="umbel-probe-") as folder:
            store = PackedCheckpoints(Path(folder), silo)
            with contextlib.closing(ScriptClient(self._script, self._settings, store)) as app:
                while probe.needs_another_round(losses):
                    batch = replace(work, round=1 + len(losses), silos=[silo])
                    parameters, ctx = self.make_arguments(batch, index=0, counter=probe.make_timed_counter())
                    losses.append(app.probe(parameters, changed(ctx, state_dir=Path(folder))))
        try:
            probe.check_losses(losses)
        except WrongResult as error:
            raise ClientError(f"{silo}: {error}") from error

    @contextlib.contextmanager
    def as_test_silos(self) -> Iterator[None]:
        """After the training, starts the scripts anew to validate any model. They do not overwrite their own files."""
        self.close()
        self._scripts = {}
        with tempfile.TemporaryDirectory(prefix="umbel-sites-") as folder, contextlib.closing(self):
            self._test_folder = Path(folder)
            yield

    def _test(self, work: TaskBatch) -> list[Measurement | FailedCall]:
        (silo,) = work.silos
        app = self._app(silo)
        answers = super().measure(work)
        if answers == [SCRIPT_ENDED]:  # its early stopping has counted the models before this one
            app.close()
            answers = super().measure(work)
        return answers

    def handle_error(self, method: str, error: BaseException) -> FailedCall:
        return replace(
            super().handle_error(method, error),
            after_loop=isinstance(error, FailedAfterLoop),
            late_report=isinstance(error, DoneAfterLateReport),
            cut_short=isinstance(error, Done) and error.cut_short,
        )

    def measure(self, work: TaskBatch) -> list[Measurement | FailedCall]:
        if self._test_folder:
            return self._test(work)
        measurements = super().measure(work)
        for silo, answer in zip(work.silos, measurements, strict=True):
            if isinstance(answer, Measurement) and self.plan.baseline == "local":
                self._own[silo] = {**self._own.get(silo, {}), **{n: float(v) for n, v in answer.metrics.items()}}
        return measurements

    def context(self, silo: str, call: Call | None = None, **fields: object) -> Context:
        if self._test_folder:
            (self._test_folder / silo).mkdir(exist_ok=True)
            return changed(super().context(silo, call, **fields), role="Evaluate", state_dir=self._test_folder / silo)
        if self.plan.baseline == "local":
            if call is not None:
                call.published = self._own.get(silo, {})
        elif self.plan.baseline and silo != CENTRAL:
            fields = {**fields, "role": "Evaluate"}
        return super().context(silo, call, **fields)

    def finish(self, newest_for: Callable[[str], TaskBatch], complain: Callable[[str], None]) -> None:
        for silo, app in self._scripts.items():
            work = self._participant.personalize(newest_for(silo))
            try:
                counter = StepCounter()
                app.finished(*self.make_arguments(work, index=0, counter=counter))
            except ScriptFailed as error:  # a quorum has finished, or the job would not be complete
                complain(describe_fault(silo, error))
            except Unsupported as error:
                raise ClientError(f"{silo}: {error}") from error
            for remark in counter.report.remarks:
                complain(describe_fault(silo, describe_remark(remark)))

    def close(self) -> None:
        self._is_closing = True
        for app in self._scripts.values():
            app.close()
        self._is_closing = False


def finish(simulator: Simulator, complain: Callable[[str], None]) -> None:
    """If the job is complete, lets its scripts run to their ends. Raises ClientError."""
    if isinstance(simulator.clients, ScriptedSilos) and simulator.end and simulator.end.outcome == job_states.COMPLETE:
        simulator.clients.finish(simulator.newest_for, complain)


def refuse_settings(plan: SimulationPlan, *, spread: bool) -> None:
    """Refuses simulation settings that scripts do not support.

    Args:
        spread: Whether the simulation is distributed over workers or a Dask cluster.

    Raises:
        ClientError: The simulation has such a setting.
    """
    rounds = plan.job.spec.rounds
    refused = {
        "a population": not plan.silos,
        "a central test set": bool(plan.settings.test),
        "a sample of the silos in each round": (rounds.updates or 0) < len(plan.job.spec.quorum_silos)
        or rounds.mode == "Buffered",
        "--workers or --engine": spread,
    }
    for setting in (setting for setting, is_asked in refused.items() if is_asked):
        raise ClientError(
            f"spec.app.script: cannot be simulated with {setting}; remove that setting, or use `federate`"
        )
    command = plan.job.spec.app.command
    if plan.baseline == "central" and command and command.reads_data and not plan.dataset_for(CENTRAL).path:
        raise ClientError(f"{FILE}: central: the dataset {plan.settings.central} has no path; set its path in `data`")
