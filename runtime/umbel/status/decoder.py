"""Turns what a server reports, and what an earlier release has stored or reported as text, into typed values.

Today's programs give a value for whatever their readers decide by, so the words that are searched here never change.
Unknown keys are ignored, and unknown phases, reasons and codes are kept as they are. An invalid value in a server's
status is left out with a warning if the rest can do without it, since it must not hide the job's end.
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import cache
from typing import Any

from pydantic import TypeAdapter, ValidationError

from umbel.common.contracts.failure_codes import CODES, FailureCode
from umbel.common.contracts.failure_report import bounded
from umbel.errors import UmbelError
from umbel.status import reasons, refusals, warnings
from umbel.status import silos as silo_rows
from umbel.status.invalid_values import KeyPath, locate, without
from umbel.status.server import Json, ReleasedRound, ServerStatus

# How releases up to 0.10 worded each warning. These words stay, also if the warning's text changes.
_OLD_WORDS = {
    warnings.TOO_FEW: "too few to go on; ",
    warnings.UNFINISHED: "had failed or were still running by then",
    warnings.SOME_ENDED: "lacked silos whose scripts had ended; ",
    warnings.MODEL_UNCHANGED: "but no silo has changed the model: ",
    warnings.CLOSED_WITHOUT: "; the job's model is the best one of the other silos",
    warnings.BEST_LOST: "had missed their round, so the job's model is the last one; ",
    warnings.NOT_CLOSED: "the closing round was left out, ",
    warnings.SAME_CLOSING: "the closing round has changed nothing; ",
    warnings.RESUMED: "at least one silo has resumed its script from a checkpoint, ",
    warnings.CONTINUED: "the scripts have gone on with the earlier job's optimizers ",
}
_OLD_REFUSALS = {
    refusals.DENIED: "too many silos have denied the job",
    refusals.REFUSED: "too few silos allow the job",
    refusals.CHANGES_REQUESTED: "silos have requested changes to the job",
}
STORED_MOUNTS = "mounts: "  # a key within the stored text of a finding
_NOT_ENOUGH = ": not enough "  # compat(0.11)
_EXACT_REASONS = {  # compat(0.11)
    "the silo takes a snapshot of its data": reasons.TAKING_SNAPSHOT,
    "the silo's administrator denied an earlier version, and has not lifted that denial": reasons.DENIED_EARLIER,
    "the silo's administrator requested changes, and will review the next version": reasons.CHANGES_REQUESTED,
}


class MalformedStatus(UmbelError):
    """A server's status does not have the expected form. The message is one line, and names the key."""


def decode_status(data: object) -> ServerStatus[ReleasedRound]:
    """Reads the JSON of a server's status. Raises MalformedStatus."""
    status: ServerStatus[ReleasedRound] = _decode(data, ServerStatus[ReleasedRound])
    return status


def decode_status_with[Round](data: object, parse_round: Callable[[Json], Round]) -> ServerStatus[Round]:
    """Like `decode_status`, for a caller that needs the whole record of each round."""
    status = _decode(data, ServerStatus[Json])
    try:
        initial = status.initial and parse_round(status.initial)
        return replace(status, history=tuple(map(parse_round, status.history)), initial=initial)
    except KeyError, TypeError, ValueError, AttributeError, OverflowError:
        raise MalformedStatus("history: has an invalid round") from None


def _decode(data: object, form: Any) -> ServerStatus[Any]:
    if not isinstance(data, Mapping):
        raise MalformedStatus("it is not a JSON object")
    known = {**data, "silos": tuple(silo_rows.read_all(data))}
    left_out: list[str] = []
    while True:
        try:
            status = _validator(form).validate_python(known)
        except ValidationError as error:
            faults = error.errors(include_url=False)
        else:
            return _warn_of(left_out, status) if left_out else status
        rest = without(known, list(map(locate, faults)))
        for fault in faults:
            path = ".".join(map(str, fault["loc"]))
            if _is_essential(locate(fault)) or rest == known:
                raise MalformedStatus(bounded(f"{path}: {fault['msg']}"))
            left_out.append(path)
        known = rest


def _is_essential(path: KeyPath) -> bool:
    """Whether the job's outcome, model or progress would be misread without this value."""
    if path[:1] == ("history",):
        return path[2:] in ((), ("round",), ("outcome",))
    return not path or path[0] in ("phase", "uid", "epoch", "version", "model", "output", "handedOver", "preparing")


def _warn_of(left_out: list[str], status: ServerStatus[Any]) -> ServerStatus[Any]:
    text = bounded(f"the server reports invalid values, which are left out: {', '.join(left_out)}")
    return replace(status, warnings={**status.warnings, warnings.MALFORMED_STATUS: text})


@cache
def _validator(form: Any) -> TypeAdapter[ServerStatus[Any]]:
    return TypeAdapter(form)


def find_end_warnings(message: str) -> tuple[str, ...]:
    """Returns the codes of the warnings in the final message that a server or hub of 0.10 or older has stored."""
    return tuple(warning.code for warning, words in _OLD_WORDS.items() if words in message)


def find_training_warnings(message: str) -> dict[str, str]:
    """Returns the warnings in the condition TrainingWarning of a hub of 0.5 or older, with numbers as their keys."""
    return {str(number): line for number, line in enumerate(message.splitlines())}


def find_refusal(progressing: str, failed: str) -> str:
    """Returns ``status.refusal`` from the messages of these two conditions, as a hub of 0.10 or older wrote them."""
    if failed.endswith("the job's author then runs `umbel submit FOLDER --replace`"):
        return refusals.CHANGES_REQUESTED
    return next((code for code, words in _OLD_REFUSALS.items() if progressing.startswith(words)), "")


def find_unready_silos(message: str) -> dict[str, str]:
    """Returns the reason of each silo that a hub of 0.10 or older has named in the condition SilosReady."""
    return dict(re.findall(r"(?:^|, )([-a-z0-9.]+): (\w+)", message))


def find_exact_reason(reason: str, message: str) -> str:  # compat(0.11)
    """Returns the silo's reason that a FederatedClient's condition stands for."""
    return _EXACT_REASONS.get(message, reason)


def find_lacking_resources(reason: str, message: str) -> tuple[str, ...]:  # compat(0.11)
    """Returns the resources of which a silo has too little for the client now, by the client's condition Ready."""
    if reason not in (reasons.UNSCHEDULABLE, reasons.WAITING_FOR_NODE, reasons.POD_NOT_ADMITTED):
        return ()
    return tuple(filter(None, message.partition(_NOT_ENOUGH)[2].split(", ")[:4]))


def lists_added_mounts(finding: str) -> bool:
    """Whether the stored text of the probe's finding "added" has a list of mounts."""
    return STORED_MOUNTS in finding


def reports_sigkill(line: bytes) -> bool:  # compat(0.11)
    """Whether a line of a trial's output says that a child process was killed by SIGKILL."""
    return b"was killed by SIGKILL" in line


def upgrade_step_fault(stored: str) -> str:
    """Returns the stored fault of an analysis step without the manifest's paths, which 0.3 wrote, counting from 0."""
    fault = re.sub(r"^spec\.analysis\.steps\[\d+\]\.\w+: ", "", stored)
    return re.sub(r"steps\[(\d+)\]", lambda path: f"step {int(path[1]) + 1}", fault)


def find_advised_memory(log: str) -> str:  # compat(0.11)
    """Returns the memory limit that a server has asked for in its log, such as ``12Gi``, or ""."""
    advice = re.search(r"limits\.memory: [^;]*; raise it to ([0-9]{1,9}Gi)", log)
    return advice[1] if advice else ""


def find_unknown_fields(faults: str) -> list[str]:  # compat(0.11)
    """Returns the paths of the fields that a reader of a manifest has refused because its release lacks them."""
    return re.findall(r"(spec\.\S+|(?<![\w.])\w+): unknown field", faults)


def split_reason(stored: str) -> tuple[str, str]:
    """Returns the reason and the message from the one text in which ``run.json`` keeps both. Some have no reason."""
    reason, _, message = stored.partition(": ")
    return (reason, message) if reason.isalnum() else ("", stored)


def find_failure_code(text: str) -> FailureCode | None:
    """Returns the code of a stored reason or of a process's last line, which is ``Name`` or ``Name: message``."""
    return CODES.get(text.partition(":")[0])


def with_silos(reason: str, details: str) -> str:
    """Returns the stored form of the reason TooFewSilos with details about single silos."""
    return f"{reason} ({details})"


def without_silos(stored: str) -> str:
    """Removes the details about single silos from a stored reason, since they may quote the silos' data."""
    return stored.partition(" (")[0] if split_reason(stored)[0] == "TooFewSilos" else stored
