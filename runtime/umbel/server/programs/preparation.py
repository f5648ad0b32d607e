"""Runs the ``spec.prepare`` of a job, before the server of its rounds starts.

The preparation is a program with a folder of its own in the server's state, so it survives a restart as any program
does. Its result stays there, and no later start asks the silos again. If it fails, that is the end of the job. If it
succeeds, its server closes without a word, and the silos find the training when they reconnect.
"""

from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from umbel.common import files
from umbel.common.contracts import job_states
from umbel.common.contracts.continued_job import EarlierJob
from umbel.common.contracts.failure_report import Failure
from umbel.core.questions.engine import QuestionEngine
from umbel.job import FederatedJob
from umbel.manifest import preparation
from umbel.manifest.preparation import KEPT
from umbel.rounds import reasons
from umbel.rounds.view import View
from umbel.sdk.questions import RESULT_FILE
from umbel.server import initial_model
from umbel.server.members.sessions import Channel
from umbel.server.operator_control import OperatorControl
from umbel.server.options import Options
from umbel.server.ports import Ports
from umbel.server.programs.folder import RESULTS, ProgramFolder
from umbel.server.programs.question_driver import QuestionDriver
from umbel.server.programs.question_session import QuestionSession
from umbel.server.programs.server import ProgramServer
from umbel.wire import umbel_pb2 as pb

# Names in the server's state directory.
FOLDER = "preparation"


def kept_result(state: Path) -> str | None:
    """Returns the result of a preparation that has succeeded, or None."""
    return (state / KEPT).read_text("utf-8") if files.exists(state / KEPT) else None


def keep_result(state: Path, result: str) -> str:
    files.replace(state / KEPT, result.encode(), durable=True)
    return result


def result_of_model(job: FederatedJob, folders: Iterable[Path] = ()) -> str:
    """Returns the result for ``fromModel``. Raises InitialModelError or ModelUriError."""
    if job.spec.continue_from is not None:
        earlier = EarlierJob.from_environment()
        prepared_json = earlier and kept_result(earlier.state)
        source = f"job {job.spec.continue_from}"
    else:
        with initial_model.opened(str(job.spec.model.initial.uri), folders) as model:
            prepared_json = model.names.prepared_json
            source = "the file of spec.model.initial"
    if not prepared_json:
        raise initial_model.InitialModelError(f"spec.prepare.fromModel: {source} has no preparation; remove it")
    return prepared_json


class PreparationDriver(QuestionDriver):
    """A driver for which the job has not begun: only a failure is an outcome, and a question is no round."""

    def __init__(self, *arguments: Any, folder: ProgramFolder, rounds: int | None) -> None:
        super().__init__(*arguments)
        self._folder = folder
        self._rounds = rounds

    def view(self) -> View:
        view = replace(super().view(), round=0, attempt=0, total=self._rounds, invited=0, seconds_left=None)
        view = replace(view, preparing=True)
        if view.phase in (job_states.TRAINING, job_states.RELEASING):
            return replace(
                view, phase=job_states.GATHERING, reason=reasons.PREPARING, message="the silos run spec.prepare"
            )
        return view

    def end(self, outcome: str, reason: str, message: str = "") -> None:
        if outcome == job_states.COMPLETE:
            message = preparation.result_fault((self._folder.results / RESULT_FILE).read_text("utf-8"), message)
        if outcome == job_states.COMPLETE and not message:
            super().end(outcome, reason)
        else:
            super().end(job_states.FAILED, reasons.PREPARATION_FAILED, f"spec.prepare: {message}")


class PreparationSession(QuestionSession):
    """The session of a silo during the preparation. One that is in no sum only waits for its end."""

    def __init__(self, silo: str, *, waiting: frozenset[str], **arguments: Any) -> None:
        super().__init__(silo, **arguments)
        self._waits = silo in waiting
        if self._waits:
            self._members = _Waiting()

    def _join(self, channel: Channel, declare: pb.Declare) -> None:
        if self._waits:
            self._driver.tell_end(channel)
        else:
            super()._join(channel, declare)

    def _gave_up(self, failure: Failure) -> None:
        super()._gave_up(failure)
        if not self._waits:
            self._driver.end(job_states.FAILED, "", f"{self._silo} cannot take part ({failure.reason}); see its log")


class _Waiting:
    members_known = True

    def is_member(self, silo: str) -> bool:
        return True


class PreparationServer(ProgramServer):
    """The server of a job's preparation. After `serve` has returned Complete, `kept_result` has the result, and
    ``listening`` the addresses at which the silos will come back."""

    def __init__(self, options: Options, job: FederatedJob, epoch: int) -> None:
        (options.state / FOLDER).mkdir(exist_ok=True)
        program = preparation.program_job(job)
        super().__init__(replace(options, state=options.state / FOLDER), program, epoch, listed=job)
        self._state = options.state
        self.listening = options.listen
        waiting = frozenset(silo.name for silo in job.spec.silos) - {silo.name for silo in program.spec.silos}
        self._new_driver = partial(PreparationDriver, folder=self._folder, rounds=job.spec.round_cap)
        self._new_session = partial(PreparationSession, waiting=waiting)

    async def _listen(self, driver: QuestionDriver, control: OperatorControl) -> Ports:
        ports = await super()._listen(driver, control)
        self.listening = tuple(listener.address for listener in ports.listeners)
        return ports

    def _store_status(self, control: OperatorControl) -> None:
        if self._saved.outcome != job_states.COMPLETE:  # otherwise the job goes on in this process
            super()._store_status(control)

    async def _finish(self, driver: QuestionDriver) -> None:
        if self._saved.outcome != job_states.COMPLETE:
            self._sessions.silos.store_final(self._state, self._saved.outcome, self._saved.reason)
            return await super()._finish(driver)
        self._folder.close(self._saved)
        keep_result(self._state, (self._state / FOLDER / RESULTS / RESULT_FILE).read_text("utf-8"))
        self._sessions.silos.finish_preparation()
        self._log("prepared")

    async def _linger(self, engine: QuestionEngine, control: OperatorControl) -> None:
        if self._saved.outcome != job_states.COMPLETE:
            await super()._linger(engine, control)
