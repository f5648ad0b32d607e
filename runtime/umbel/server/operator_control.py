"""Turns the operator's requests into events of the round engine."""

import asyncio
import math
import time
from collections.abc import Mapping
from dataclasses import replace
from importlib.metadata import version
from typing import Any, Protocol

from umbel.common.contracts.pinned_keys import PinnedKeys
from umbel.job import Fault, JobError
from umbel.manifest.changes import EDIT_BOUNDS, PRESENCE
from umbel.manifest.fields.config import Settings
from umbel.rounds import events as ev
from umbel.rounds.view import View
from umbel.server.members.waker import Waker
from umbel.server.telemetry.logs import Log
from umbel.server.telemetry.publication import Publication
from umbel.status.server import encode_status

STAY_SECONDS = 60.0  # how long one request to stay holds; an operator repeats it with each reading of the status
# The field that was edited, by the name of the number that changed.
EDITED_FIELDS = {name: name for name in EDIT_BOUNDS} | PRESENCE
EDITED_FIELDS |= dict.fromkeys(("updates", "quorum", "trainingSilos"), "silos")


class ControlledEngine(Protocol):
    """The part of a job's engine that the operator's requests need."""

    @property
    def least_quorum(self) -> int: ...

    @property
    def members_known(self) -> bool: ...

    def would_change(self, name: str, value: float) -> bool: ...


class ControlledDriver(Protocol):
    """The driver of a job's rounds, or of its program's questions."""

    @property
    def engine(self) -> ControlledEngine: ...

    def feed(self, event: ev.Event, /) -> object: ...

    def view(self) -> View: ...


class OperatorControl:
    """The handler of the operator's requests on the admin port. The operator sends all values at each start and
    after each change, so only those that differ are logged as edits."""

    def __init__(
        self,
        driver: ControlledDriver,
        publication: Publication,
        settings: Settings,
        log: Log,
        waker: Waker | None = None,
    ) -> None:
        self._version = version("umbel")
        self._waker = waker or Waker()
        self._driver = driver
        self._publication = publication
        self._settings = settings
        self._log = log
        self._members: frozenset[str] = frozenset()
        self._queued: frozenset[str] = frozenset()
        self._stay_until = -math.inf
        self._has_handed_over = False
        self.keys = PinnedKeys()

    def _edit(self, what: str, event: ev.Event) -> None:
        self._log("edited", what=what)
        self._driver.feed(event)

    def status(self) -> dict[str, Any]:
        """Returns the body of ``GET /status``."""
        status = self._publication.status(self._driver.view())
        editable = tuple(sorted(EDIT_BOUNDS))  # compat(0.11): after a rollback, that hub sends only these keys
        return encode_status(
            replace(status, version=self._version, editable=editable, handed_over=self._has_handed_over)
        )

    def ask_to_stay(self) -> None:
        self._stay_until = time.monotonic() + STAY_SECONDS

    def announce_waking(self) -> None:
        self._waker.note_announcement()

    async def stay(self) -> None:
        """Reports that the silos need the server no more, and waits for as long as the operator asks it to stay.

        Kubernetes would start a server again that exits by itself, so the operator stops it instead. If no operator
        asks, as under `umbel run`, this returns at once, and the exit code tells the outcome.
        """
        self._has_handed_over = True
        while (seconds_left := self._stay_until - time.monotonic()) > 0:  # noqa: ASYNC110 - a request moves the end
            await asyncio.sleep(seconds_left)

    def set_members(self, silos: frozenset[str]) -> None:
        if self._driver.engine.members_known and silos != self._members:
            self._log("edited", what="members")
        self._members = silos
        self._driver.feed(ev.MembersChanged(silos))

    def set_keys(self, pins: Mapping[str, str]) -> None:
        """A silo that has used a revoked key loses its session and its open task, and stays a member."""
        revoked = self.keys.replace(pins) & self._members
        if revoked:
            self._edit("keys", ev.MembersChanged(self._members - revoked))
            self._driver.feed(ev.MembersChanged(self._members))

    def set_settings(self, own: Mapping[str, Mapping[str, Any]]) -> None:
        """Replaces the per-silo settings. A silo gets its settings when it connects.

        Args:
            own: The settings by silo name.
        """
        if own != self._settings.own:
            self._log("edited", what="settings")
            self._settings.own = own

    def set_queued(self, silos: frozenset[str]) -> None:
        if silos != self._queued:
            self._log("edited", what="queued")
        self._queued = silos
        self._driver.feed(ev.QueuedChanged(silos))

    def set_requeuing(self, silos: frozenset[str]) -> None:
        self._driver.feed(ev.RequeuingChanged(silos))

    def note_crashed(self, silos: frozenset[str]) -> None:
        self._driver.feed(ev.ClientsCrashed(silos))

    def set_starting(self, silos: frozenset[str], *, is_pulling: bool) -> None:
        """Sets the silos that are still starting, and whether one of them is pulling the job's image.

        Only the first round waits for these silos, so that a silo that approves late delays nobody.
        """
        self._driver.feed(ev.StartingChanged(silos, first_round_only=True, is_pulling=is_pulling))

    def apply_edits(self, values: Mapping[str, float]) -> None:
        """Applies edits of the manifest to the running job.

        Args:
            values: The new numbers, as in `ev.SettingsEdited`.

        Raises:
            JobError: The quorum is too low. No edit is applied.
        """
        if "quorum" in values and values["quorum"] < self._driver.engine.least_quorum:
            least = self._driver.engine.least_quorum
            fault = f"{values['quorum']} is less than spec.privacy.minCohort and spec.strategy allow"
            raise JobError([Fault("quorum", fault, f"use at least {least}")])
        edited = {EDITED_FIELDS[name] for name in values if self._driver.engine.would_change(name, values[name])}
        for field in sorted(edited):
            self._log("edited", what=field)
        self._driver.feed(ev.SettingsEdited(values))

    def set_output(self, uri: str) -> None:
        self._publication.edit_output(uri, self._driver.view())

    def suspend(self) -> None:
        self._edit("suspend", ev.Suspended())

    def resume(self) -> None:
        self._edit("resume", ev.Resumed())

    def cancel(self, message: str) -> None:
        self._edit("cancel", ev.CannotContinue("Cancelled", message))
