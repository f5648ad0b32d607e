"""The process of `umbel agent try`: trains one silo's part of a job alone, on the silo's own data.

A short trial is the first round, stopped after as many steps as a preflight. The process makes no connection, and
writes only into its own folders.
"""

import contextlib
import logging
import os
import signal
import sys
import threading
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path

from umbel.client import loader
from umbel.client.environment import gpus, variables, workdir
from umbel.client.roles import JobCode
from umbel.client.scripts.process import LOG
from umbel.common.contracts import exit_codes, job_code, table_environment, trial_messages
from umbel.common.contracts.trial_messages import TrialFacts, TrialRequest
from umbel.common.processes import lifeline
from umbel.errors import CliError, UmbelError
from umbel.job import Model
from umbel.manifest.read import parse
from umbel.provenance.data_digest import DataDigest, digest_dataset, start_digest
from umbel.runner.alone.model import write_alone_model
from umbel.runner.alone.training import AloneTraining, Evaluation, FailedWhenStopped, leave_others_out, say, train_alone
from umbel.runner.preparation import prepared
from umbel.simulation.settings import SimulationPlan, prepare
from umbel.tensors.placeholder import is_placeholder

FOLLOW_SECONDS = 0.1
MAX_STATE_GB = 10**5  # a simulation limits the states of its many clients; a trial has one, and the silo's ceilings


def plan_alone(request: TrialRequest, table: Mapping[str, object]) -> SimulationPlan:
    """Plans the whole job, so that it gets the same defaults, and then leaves out the other silos. Raises JobError."""
    job = parse(request.manifest)
    job = job.model_copy(update={"spec": job.spec.model_copy(update={"suspend": False})})
    silo = next(silo for silo in job.spec.silos if silo.name == request.silo)
    settings: dict[str, object] = {"clientState": {"maxGB": MAX_STATE_GB}}
    if request.data is not None:
        settings |= {"data": {silo.dataset: request.data}, "tables": {silo.dataset: table} if table else {}}
    plan = prepare(job, {}, settings)
    spec = plan.job.spec
    if silo.role == "Evaluate" and not spec.only_evaluates:
        say("in the job this silo only evaluates; in the trial it trains as well")
    if spec.privacy.differential_privacy is not None:
        say("the trial trains without the job's differential privacy, since nothing leaves the silo")
    folder = job_code.job_folder(spec.app.reference, request.paths)
    # A shared trial may become the baseline BestAlone of another job, whose best round must not go unmeasured.
    skips_rounds = request.train and not request.needs_digest
    evaluates_every = spec.evaluation.every_rounds if skips_rounds else min(1, spec.evaluation.every_rounds)
    evaluation = spec.evaluation.model_copy(update={"every_rounds": evaluates_every})
    return leave_others_out(plan, silo.name, model=_with_initial_file_in(folder, spec.model), evaluation=evaluation)


def _with_initial_file_in(folder: Path | None, model: Model) -> Model:
    """A relative spec.model.initial.uri begins in the job's folder, and a trial has another working directory."""
    if folder is None or model.initial.uri is None or not os.path.exists(folder / model.initial.uri):
        return model
    initial = model.initial.model_copy(update={"uri": str(folder / model.initial.uri)})
    return model.model_copy(update={"initial": initial})


def run_trial(request: TrialRequest) -> list[Evaluation]:
    """Trains the silo alone, and returns its evaluations.

    Raises:
        UmbelError: The trial has failed.
    """
    state = Path(request.state)
    os.environ.update(variables.from_files(request.secret_env))
    at_start = start_digest(request.data) if request.keeps else None
    plan = plan_alone(request, table_environment.decode(os.environ))
    spec = plan.job.spec
    folder = job_code.job_folder(spec.app.reference, request.paths)
    if folder and loader.is_script(spec.app.reference) and Path.cwd() == state.resolve():
        os.environ.setdefault(workdir.SOURCE, str(folder))  # as for a client without a container
    sys.path[:0] = request.paths
    script_log = state / "silos" / request.silo / "state" / LOG
    with workdir.provided(state, alone=True) as own_directory, _showing(script_log):
        workdir.enter(own_directory)
        if spec.prepare is not None and not spec.prepare.from_model:
            say("spec.prepare: this silo prepares from its own rows; in the job, the rows of all silos count")
        plan = prepared(plan, state, str(folder or state), say, alone=True)
        code = loader.load_code(spec.app.reference, request.paths)
        if code.client:  # a script's own process checks them
            gpus.check(state)
        if at_start is not None and request.needs_digest and (why := at_start.result().none_because):
            raise CliError(f"--share: {why}, so no data digest could show that a job has these rows; remove the option")
        training = train_alone(code, plan, state) if request.train else _try_first_round(code, plan, state)
    if at_start is not None and not is_placeholder(tensor.name for tensor in training.baseline.layout.tensors):
        say(trial_messages.FACTS + _save_results(request, training, at_start.result()).text)
    return training.evaluations


def _try_first_round(code: JobCode, plan: SimulationPlan, state: Path) -> AloneTraining:
    try:
        return train_alone(code, plan, state, brief=True, last_round=1)
    except FailedWhenStopped:  # some code fails only because it is stopped early, as on an epoch without batches
        say("training the first round again, without an early stop")
        return train_alone(code, plan, state, last_round=1)


def _save_results(request: TrialRequest, training: AloneTraining, digest: DataDigest) -> TrialFacts:
    """Writes the trial's model, and returns the trial's facts. If the disk is full, the metrics are still returned.

    Args:
        digest: The digest of the data at the start of the trial.
    """
    if digest_dataset(request.data) != digest:
        digest = DataDigest(None, none_because="the data changed during the trial")
    facts = TrialFacts(replace(training.last, data=digest.value or ""), digest.none_because, extremes=training.extremes)
    try:
        write_alone_model(Path(request.model_folder or request.state, trial_messages.MODEL), training, digest)
    except OSError as error:
        say(
            f"the model cannot be written ({error.strerror}); free up disk space, or on Kubernetes increase "
            "state.size in the site file"
        )
        return facts
    return replace(facts, has_model=True)


@contextlib.contextmanager
def _showing(log: Path) -> Iterator[None]:
    """Prints what is appended to this file, to which a simulation sends the output of a script."""
    log.parent.mkdir(parents=True)
    log.touch()
    ended = threading.Event()

    def follow() -> None:
        with log.open("rb") as file:
            is_last = False
            while not is_last:
                is_last = ended.wait(FOLLOW_SECONDS)
                sys.stdout.buffer.write(file.read())
                sys.stdout.flush()

    follower = threading.Thread(target=follow, daemon=True)
    follower.start()
    try:
        yield
    finally:
        ended.set()
        follower.join()


def _try_analysis(request: TrialRequest) -> str:
    """Returns the line with the result. Raises UmbelError."""
    try:
        from umbel.runner.analysis_trial import try_analysis
    except ImportError as error:
        remedy = "use the hub's analysisImage, or install Umbel's extra `tables`"
        raise UmbelError(f"an analysis needs {error.name}; {remedy}") from None
    return try_analysis(request).to_line()


def main() -> int:
    lifeline.hold()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    logging.basicConfig(format="%(message)s", level=logging.INFO)
    try:
        request = TrialRequest.decode(os.environ.pop(trial_messages.VARIABLE))
        if request.manifest["spec"].get("analysis"):
            result = _try_analysis(request)
        else:
            result = trial_messages.result_line(run_trial(request))
    except KeyboardInterrupt:
        return exit_codes.INTERRUPTED
    except UmbelError as error:
        if isinstance(error, loader.LoadError):
            loader.print_cause(error)
        print(f"umbel: {error}", file=sys.stderr)
        return exit_codes.FAILED
    say(result)
    return exit_codes.DONE


if __name__ == "__main__":
    sys.exit(main())
