"""The answers of a silo's administrator. Each is bound to a request as the administrator saw it. Pure."""

import json
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, fields, replace
from typing import Literal

from umbel_operator.agent.values.request import ApprovalRequest
from umbel_operator.api.digest import digest

Verdict = Literal["Approved", "Denied"]
SITE_FILE = "the site file"  # the approver of a `SiteAnswer`


@dataclass(frozen=True, slots=True)
class ApprovalAnswer:
    """An administrator's approval or denial of one request.

    Attributes:
        by: The user in the silo who answered.
        at: The time of the answer, in RFC 3339 format.
        note: The administrator's own comment, which stays in the silo.
        overridden: The digests of the site file's entries for this job that a denial has overridden, separated by
            spaces. Later answers keep them. They are stored in a separate text; see `until_changed_text`.
    """

    fingerprint: str
    verdict: Verdict
    by: str
    at: str
    note: str = ""
    overridden: str = ""


@dataclass(frozen=True, slots=True)
class SeriesAnswer(ApprovalAnswer):
    """The approval that a job has from the series of this name. It is not stored among the answers."""

    series: str = ""


@dataclass(frozen=True, slots=True)
class SiteAnswer(ApprovalAnswer):
    """An entry of `policy.approvedRequests`. It has no time, and is not stored among the answers."""

    verdict: Verdict = "Approved"
    by: str = SITE_FILE
    at: str = ""


@dataclass(frozen=True, slots=True)
class ChangeRequest(ApprovalAnswer):
    """A denial of only one version of a job, from `umbel agent deny --until-changed`.

    It is stored as a plain denial, with its key in a separate text, because 0.8.0 rejects unknown keys in the answers.
    """


Answers = Mapping[str, ApprovalAnswer]


def answers_text(answers: Answers) -> str:
    return json.dumps({name: _plain_fields(answers[name]) for name in sorted(answers)}, indent=1)


def _plain_fields(answer: ApprovalAnswer) -> dict[str, object]:
    return {field.name: getattr(answer, field.name) for field in fields(ApprovalAnswer) if field.name != "overridden"}


def recorded_fields(answer: ApprovalAnswer) -> dict[str, object]:
    """Returns the answer as the audit record and the log have it."""
    return {name: value for name, value in asdict(answer).items() if name != "overridden"}


def until_changed_text(before: Answers, after: Answers) -> str:
    """Returns the keys of the change requests, to be stored just before the answers are replaced.

    The text is valid for both versions of the answers, because the agent may read between the two writes. Each digest
    that an answer overrides follows as KEY:DIGEST, which earlier releases ignore.
    """
    by_key = {_key(answer): answer for answer in (*before.values(), *after.values())}
    words = []
    for key, answer in by_key.items():
        if isinstance(answer, ChangeRequest):
            words.append(key)
        words += [f"{key}:{overridden}" for overridden in answer.overridden.split()]
    return " ".join(words)


def _key(answer: ApprovalAnswer) -> str:
    return digest(_plain_fields(answer))


def read_answers(text: str, until_changed: str = "") -> dict[str, ApprovalAnswer]:
    """Parses the stored answers.

    Args:
        until_changed: The result of `until_changed_text`.

    Raises:
        ValueError: The answers are damaged, and so approve nothing.
    """
    try:
        answers = {str(name): ApprovalAnswer(**entry) for name, entry in json.loads(text or "{}").items()}
    except (TypeError, AttributeError, RecursionError) as error:
        raise ValueError(str(error)) from None
    if any(answer.verdict not in ("Approved", "Denied") for answer in answers.values()):
        raise ValueError("a verdict is Approved or Denied")
    words = until_changed.split()
    for name, answer in answers.items():
        key = _key(answer)
        kind = ChangeRequest if key in words else ApprovalAnswer
        overridden = [word.removeprefix(f"{key}:") for word in words if word.startswith(f"{key}:")]
        answers[name] = replace(kind(**asdict(answer)), overridden=" ".join(overridden))
    return answers


def has_denial(request: ApprovalRequest, answers: Answers) -> bool:
    """Whether the last answer to any version of the job was a denial. Then no series can approve the job."""
    return request.name in answers and answers[request.name].verdict == "Denied"


def approval_state(request: ApprovalRequest, answers: Answers) -> Literal["Approved", "Denied", "Changed", "Waiting"]:
    """Returns "Changed" if another version of the request was approved. A denied request stays denied when it changes,
    unless the denial was a `ChangeRequest`."""
    answer = answers.get(request.name)
    if answer is None or (isinstance(answer, ChangeRequest) and answer.fingerprint != request.fingerprint):
        return "Waiting"
    if answer.verdict == "Denied":
        return "Denied"
    return "Approved" if answer.fingerprint == request.fingerprint else "Changed"


def answered(
    answers: Answers,
    requests: Mapping[str, ApprovalRequest],
    name: str,
    verdict: Verdict,
    by: str,
    at: str,
    note: str,
    *,
    until_changed: bool = False,
    listed: Iterable[str] = (),
) -> dict[str, ApprovalAnswer]:
    """Adds an answer and drops the approvals whose requests are gone, unless they override an entry of the site file.

    Args:
        listed: The digests with which the site file lists the job. A denial overrides all of them, and an approval
            lifts that only for the version that it approves.

    Raises:
        KeyError: There is no such request.
    """
    fingerprint = requests[name].fingerprint
    if verdict == "Approved":
        denied = _denied_digests(answers.get(name)) - {fingerprint}
        listed = [entry for entry in listed if entry in denied]
    kind = ChangeRequest if until_changed else ApprovalAnswer
    answer = kind(fingerprint, verdict, by, at, note, overridden=" ".join(listed))
    kept = {known: earlier for known, earlier in answers.items() if known in requests or _denied_digests(earlier)}
    return {**kept, name: answer}


def _denied_digests(answer: ApprovalAnswer | None) -> set[str]:
    if answer is None:
        return set()
    denied = [answer.fingerprint] if answer.verdict == "Denied" else []
    return {*denied, *answer.overridden.split()}


def describe_author(by: str, at: str) -> str:
    """Says who has answered, and when if that is known."""
    return f"by {by} at {at}" if at else f"by {by}"
