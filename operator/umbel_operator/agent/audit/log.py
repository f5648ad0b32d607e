"""The audit log: every decision and its reason as JSON lines, for a log collector. The permanent record is in
`chain`."""

import datetime
import json
import os
import sys
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path
from typing import Any

from umbel_operator.agent.decisions.policy import Decision
from umbel_operator.agent.values.answers import ApprovalAnswer, recorded_fields
from umbel_operator.agent.values.request import ApprovalRequest
from umbel_operator.service import logs


class Audit:
    """The log of the agent's decisions, as JSON lines.

    A decision is recorded only if it differs from the last decision about the same client.

    Args:
        write: Appends one line to the log.
    """

    def __init__(self, write: Callable[[str], None]) -> None:
        self._write = write
        self._last: dict[str, tuple[str, Decision]] = {}

    @classmethod
    def to(cls, path: Path | None) -> Audit:
        """Writes to the file, or among the log's lines to standard error if ``path`` is None. Raises OSError if the
        file cannot be appended to."""
        if path is None:
            return cls(lambda line: print(line, file=sys.stderr, flush=True))
        _append(path, "")
        return cls(lambda line: _append_or_log(path, line + "\n"))

    def decided(self, request: ApprovalRequest, decision: Decision, answer: ApprovalAnswer | None) -> None:
        entry = {**asdict(request), "fingerprint": request.fingerprint}
        if answer is not None:
            entry["answer"] = recorded_fields(answer)
        self._record_change(request.fingerprint, decision, entry)

    def not_understood(self, name: str, decision: Decision) -> None:
        """Records a FederatedClient whose request cannot be read."""
        self._record_change("", decision, {"name": name})

    def _record_change(self, fingerprint: str, decision: Decision, entry: dict[str, Any]) -> None:
        latest = fingerprint, decision
        if self._last.get(entry["name"]) == latest:
            return
        self._last[entry["name"]] = latest
        event = "allowed" if decision.allowed else "refused"
        self._record({"event": event, "reason": decision.reason, "detail": decision.detail, **entry})

    def gone(self, name: str) -> None:
        if self._last.pop(name, None) is not None:
            self._record({"event": "gone", "name": name})

    def _record(self, entry: dict[str, Any]) -> None:
        moment = datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        self._write(json.dumps({"time": moment, "audit": entry.pop("event"), **entry}))


def _append(path: Path, text: str) -> None:
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    target = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        os.write(target, text.encode())
    finally:
        os.close(target)


def _append_or_log(path: Path, text: str) -> None:
    """Logs an error instead of raising it, because a full disk must not stop a job."""
    try:
        _append(path, text)
    except OSError as error:
        logs.error("the audit log cannot be written", error=str(error))
