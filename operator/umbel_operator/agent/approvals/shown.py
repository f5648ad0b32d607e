"""Remembers which requests `umbel agent pending` has shown to this user.

A request that has changed since it was shown cannot be approved by name.
"""

import json
from collections.abc import Iterable, Mapping
from pathlib import Path

from umbel.common.files import write_private
from umbel_operator.agent.storage.approvals import as_owner
from umbel_operator.agent.values.request import ApprovalRequest

MOST = 10_000  # the number of names that are remembered


class ShownRequests:
    """The record of which requests an administrator was shown, so that an approval applies to exactly those.

    ``folder`` must be writable for the user, which the folder with the requests may not be. What was only
    ``announced``, as by mail, is remembered apart, because nobody may have read that.
    """

    def __init__(self, folder: Path, *, announced: bool = False) -> None:
        self._path = folder.expanduser() / "approvals" / ("announced.json" if announced else "seen.json")

    def show(self, requests: Iterable[ApprovalRequest]) -> None:
        """Records that these requests were shown to the user.

        Raises:
            OSError: If the record cannot be written.
        """
        shown = {name: request.fingerprint for request in requests for name in (request.name, *request.job_names)}
        fingerprints = {**self._fingerprints(), **shown}
        newest = dict(list(fingerprints.items())[-MOST:])
        with as_owner(self._path.parents[1]):
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_private(self._path, json.dumps(newest, indent=1).encode())

    def has(self, request: ApprovalRequest) -> bool:
        return self._fingerprints().get(request.name) == request.fingerprint

    def changed(self, request: ApprovalRequest, name: str) -> bool:
        """Whether another request was shown under its own name or, failing that, under the ``name`` that the
        administrator calls it. A request that was never shown has not changed."""
        shown = self._fingerprints()
        return shown.get(request.name, shown.get(name, request.fingerprint)) != request.fingerprint

    def _fingerprints(self) -> Mapping[str, object]:
        try:
            stored = json.loads(self._path.read_text())
        except OSError, ValueError, RecursionError:
            return {}
        return stored if isinstance(stored, dict) else {}
