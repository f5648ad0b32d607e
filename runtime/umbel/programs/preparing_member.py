"""The sessions of a silo during its job's ``spec.prepare``, which end when the server offers the training."""

import contextlib
import logging
from collections.abc import Awaitable, Callable
from dataclasses import replace

from umbel.client.channel.requests import ClientSetup
from umbel.client.eligibility.guard import EligibilityGuard
from umbel.client.privacy.protection import Protection
from umbel.client.protocol.current_link import Link
from umbel.client.protocol.messages import TRAINING_FEATURES
from umbel.client.reporting import progress
from umbel.common.contracts.protocol_features import QUESTIONS
from umbel.privacy.terms import PrivacyFile
from umbel.programs.answering_code import AnsweringCode
from umbel.programs.answering_member import AnsweringMember
from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import Connection

log = logging.getLogger("umbel.client")


class _Prepared(Exception):
    """The server has welcomed the silo to the training."""


class PreparingMember(AnsweringMember):
    """A silo's part in a preparation. ``protection`` is the preparation's. A silo that is in no sum only waits."""

    features = (QUESTIONS, *TRAINING_FEATURES)  # either server may be the one that answers

    def __init__(
        self,
        setup: ClientSetup,
        approved: PrivacyFile,
        connect: Callable[[], Awaitable[Connection]],
        guard: EligibilityGuard | None,
        protection: Protection,
    ) -> None:
        terms = approved.terms.of_preparation()
        code = AnsweringCode(replace(setup, client=terms.client))
        super().__init__(code, replace(approved, terms=terms), connect, guard, protection)
        self._answers = setup.silo in approved.terms.preparing_silos

    async def until_prepared(self) -> str | None:
        """Returns the outcome if the job has ended without a training. Raises as `run`."""
        with contextlib.suppress(_Prepared):
            return await self.run()
        return None

    async def _begin(self) -> None:
        """Does nothing, because the code is imported only if the server is still preparing."""

    async def _connect_and_talk(self) -> str | None:
        outcome = await super()._connect_and_talk()
        was_welcomed = bool(self.job_uid) and self._failed_sessions == 0
        if outcome is None and was_welcomed:
            # In every job, nobody listens until the server of the rounds has started. So this is no outage to announce.
            self._failed_sessions = 1
            log.info("the preparation's server ended the session; waiting for the rounds")
            progress.events.info(progress.PreparationClosed())
        return outcome

    def _check_terms(self, welcome: pb.Welcome) -> None:
        if not welcome.HasField("program"):
            raise _Prepared
        if self._answers:
            super()._check_terms(welcome)

    async def _declare(self, link: Link, welcome: pb.Welcome) -> None:
        if self._answers and not self.job_uid:
            await self._code.begin()
        await super()._declare(link, welcome)

    async def _handle(self, link: Link, message: pb.ServerMessage) -> None:
        if self._answers:
            await super()._handle(link, message)
