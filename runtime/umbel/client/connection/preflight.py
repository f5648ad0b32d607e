"""A silo's part in ``spec.preflight``: before round 1 it loads its data, trains a few steps and evaluates.

The trial must not change the job's result. So it runs in a process of its own, with a state and a working directory
that are deleted afterward, and its update and metrics are never sent.

Only a failure of the user's code fails it. A call that takes long is ended and counts as passed, because a slow silo is
no broken one. Some code fails only because the trial is brief: its training is stopped early, and it evaluates the
untrained model. So a failure counts only if a second, more realistic trial has it too.

A script with its own loop is then probed; see `umbel.client.scripts.probe`.
"""

import asyncio
import logging
import math
import shutil
from collections.abc import Awaitable, Callable
from dataclasses import replace

from umbel.client.channel.process import CodeFault
from umbel.client.channel.requests import TRIAL, DeclinedReply, EvaluationReply, Result, TaskRequest, TrainingReply
from umbel.client.protocol import messages
from umbel.client.reporting import notices
from umbel.client.scripts import probe
from umbel.client.scripts.probe import KILL_SECONDS, STOP_SECONDS
from umbel.client.work.user_code import UserCode
from umbel.common.contracts.failure_codes import FILE_NOT_IN_IMAGE
from umbel.common.contracts.failure_report import Failure
from umbel.common.contracts.protocol_features import RULES_OF_0_12
from umbel.manifest.merging import ROLE_KEY
from umbel.sdk.api import WrongResult
from umbel.sdk.step_counter import TRIAL_STEPS
from umbel.wire import umbel_pb2 as pb

log = logging.getLogger("umbel.client")


async def run(code: UserCode, welcome: pb.Welcome, fetch: Callable[[], Awaitable[None]]) -> None:
    """Tries the user's code, and leaves ``code`` with a new process that has not joined the job.

    ``fetch`` gets the first model. Raises CodeFault if the code fails, and what `UserCode.join` and ``fetch`` raise.
    """
    log.info("preflight: trying the client's code")
    trial = PreflightTrial(code, welcome, fetch)
    try:
        await trial.check()
    except asyncio.CancelledError:  # the client ends, and must not wait for the call
        code.kill()
        raise
    except CodeFault as error:
        raise type(error)(f"preflight: {error}", error.why) from None
    finally:
        await code.renew(trial=False)
        remove_files(code)
    log.info("preflight: passed")


def remove_files(code: UserCode) -> None:
    for folder in code.folders:
        shutil.rmtree(folder / TRIAL, ignore_errors=True)


class PreflightTrial:
    """The calls of the user's code in one preflight."""

    def __init__(self, code: UserCode, welcome: pb.Welcome, fetch: Callable[[], Awaitable[None]]) -> None:
        self._code = code
        self._welcome = welcome
        self._fetch = fetch
        task = messages.task_request(welcome.preflight.task, buffer_values=False)
        self._training = replace(task, accepts_partial=True, receipt=0)
        self._trains = bool(task.rounds) and ROLE_KEY not in messages.job(welcome).config
        self._probes = code.is_script and RULES_OF_0_12 in welcome.features

    async def check(self) -> None:
        """Raises CodeFault if the code fails."""
        await self._start()
        if not self._trains:
            return self._require_passed(await self._evaluate(None))
        trained = await self._call(replace(self._training, steps=TRIAL_STEPS), stops=True)
        if _failure(trained):
            await self._repeat(stops=False)
        elif trained is not None:
            evaluated = await self._evaluate(trained)
            if _failure(evaluated):
                await self._repeat(stops=True)  # which reaches the evaluation also if an epoch takes hours
            else:
                await self._probe(trained, evaluated)

    async def _probe(self, trained: Result, evaluated: Result | None) -> None:
        """Goes on after a round that has passed. Raises CodeFault if a script validates other weights."""
        if not (self._probes and isinstance(trained, TrainingReply) and isinstance(evaluated, EvaluationReply)):
            return
        task = replace(self._training, probes=True, steps=TRIAL_STEPS, receipt=trained.receipt, committed_round=1)
        losses: list[float] = []
        while probe.needs_another_round(losses):
            reply = await self._call(replace(task, round=2 + len(losses)), stops=True)
            losses.append(reply.metrics.get("loss", math.nan) if isinstance(reply, EvaluationReply) else math.nan)
        try:
            probe.check_losses(losses)
        except WrongResult as error:
            raise CodeFault(str(error), Failure.of(error)) from None

    async def _repeat(self, *, stops: bool) -> None:
        """Trains without a limit of steps, and evaluates the silo's own model."""
        log.info("preflight: training again without an early stop, in a new process")
        await self._start()
        trained = await self._call(self._training, stops=stops)
        self._require_passed(trained)
        if not isinstance(trained, TrainingReply):
            return
        if not trained.gradients:
            self._code.transfer.adopt_trained_model()
        evaluated = await self._evaluate(trained)
        failure = _failure(evaluated)
        was_stopped = trained.cut_short or trained.steps_done < trained.steps_planned
        is_own_check = failure is not None and failure.code not in ("", FILE_NOT_IN_IMAGE.name)
        if not (was_stopped and is_own_check):  # if Umbel's own check is right, round 1 fails the job
            self._require_passed(evaluated)
        await self._probe(trained, evaluated)

    async def _start(self) -> None:
        """Joins the job in a new process, with an empty state."""
        await self._code.renew(trial=False)
        remove_files(self._code)
        await self._code.renew(trial=True)
        await self._code.join(self._welcome)
        await self._fetch()

    async def _evaluate(self, trained: Result | None) -> Result | None:
        if not self._welcome.preflight.evaluates:
            return None
        task = replace(self._training, train=False, training_loss=False, round=0)
        if isinstance(trained, TrainingReply):  # as if round 1 was committed
            task = replace(task, round=1, receipt=trained.receipt, committed_round=1)
        return await self._call(task, stops=False)

    async def _call(self, task: TaskRequest, *, stops: bool) -> Result | None:
        """Returns None if the call took too long."""
        stopping = asyncio.get_running_loop().call_later(STOP_SECONDS, self._code.stop) if stops else None
        try:
            async with asyncio.timeout(KILL_SECONDS):
                return await self._code.attempt(task)
        except TimeoutError:
            log.log(
                logging.INFO if task.probes else logging.WARNING,
                "preflight: the client's code has not failed within %g s, and is being stopped",
                KILL_SECONDS,
            )
            self._code.kill()
            return None
        finally:
            if stopping is not None:
                stopping.cancel()

    def _require_passed(self, result: Result | None) -> None:
        failure = _failure(result)
        if failure and isinstance(result, DeclinedReply):
            told = notices.read(self._code.folders[0] / TRIAL)[0]
            code_notices = [notice.text for notice in told if notice.kind == notices.CODE]
            raise CodeFault(code_notices[-1] if code_notices else result.reason, failure)


def _failure(result: Result | None) -> Failure | None:
    return Failure.read(result.failure) if isinstance(result, DeclinedReply) else None
