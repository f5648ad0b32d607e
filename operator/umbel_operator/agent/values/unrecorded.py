"""An administrator's decisions on their way into the audit record. Pure.

Whoever approves jobs may be unable to write to the record, and the agent may be down. So a command stores each
decision beside the answers, where a later answer does not overwrite it. Once it is in the record, the agent writes its
key beside the requests, as a receipt. The next command then drops it.
"""

import contextlib
import json
from collections.abc import Iterable
from typing import Literal

from pydantic import BaseModel

from umbel_operator.agent.values.answers import ApprovalAnswer, ChangeRequest
from umbel_operator.agent.values.request import ApprovalRequest
from umbel_operator.api.digest import digest


class SiloDecision(BaseModel, frozen=True):
    """An approval or a denial of the request with this ``name``, or the approval or revocation of a ``series``.

    The fields from ``namespace`` to ``image`` describe the job, or the first job of the series. They are "" if the
    job's request is gone, or has changed since the answer.

    Attributes:
        key: Distinguishes this decision from an equal decision in the same second.
    """

    key: str
    verdict: Literal["Approved", "Denied", "Revoked"]
    by: str
    at: str
    name: str
    fingerprint: str
    note: str = ""
    namespace: str = ""
    job: str = ""
    uid: str = ""
    dataset: str = ""
    image: str = ""
    series: str = ""
    limits: str = ""
    until_changed: bool = False

    @classmethod
    def of(cls, name: str, answer: ApprovalAnswer, request: ApprovalRequest | None, nonce: str = "") -> SiloDecision:
        """Returns the decision that records an answer to a request.

        Args:
            nonce: A value that is unique to each run of a command.
        """
        is_as_answered = request is not None and request.fingerprint == answer.fingerprint
        about = ("namespace", "job", "uid", "dataset", "image") if is_as_answered else ()
        return cls(
            key=digest([name, answer.at, answer.verdict, nonce]),
            verdict=answer.verdict,
            name=name,
            until_changed=isinstance(answer, ChangeRequest),
            # An answer that was written by hand may have a number or null in place of a text.
            **{field: str(getattr(answer, field) or "") for field in ("by", "at", "fingerprint", "note")},
            **{field: getattr(request, field) for field in about},
        )


def read_decisions(text: str) -> list[SiloDecision]:
    """Returns the earliest first. A damaged line is left out, because nothing may keep a denial from being stored."""
    decisions = []
    for line in text.split("\n"):
        with contextlib.suppress(ValueError, RecursionError):
            decisions.append(SiloDecision.model_validate(json.loads(line)))
    return sorted(decisions, key=lambda decision: decision.at)


def decisions_text(decisions: Iterable[SiloDecision]) -> str:
    """Uses `json`, because pydantic's own writer refuses a note that was typed in another encoding than UTF-8."""
    return "".join(json.dumps(decision.model_dump(exclude_defaults=True)) + "\n" for decision in decisions)


def receipts_text(decisions: Iterable[SiloDecision]) -> str:
    return " ".join(decision.key for decision in decisions)


def with_decisions(text: str, *, new: Iterable[SiloDecision], receipts: str) -> str:
    """Adds decisions to the stored ones, and drops those that have a receipt."""
    by_key = {decision.key: decision for decision in (*read_decisions(text), *new)}
    recorded = set(receipts.split())
    return decisions_text(decision for key, decision in by_key.items() if key not in recorded)
