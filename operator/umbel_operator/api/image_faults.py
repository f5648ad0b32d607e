"""Recognizes in a container's status that its image cannot run. The words are those of containerd and CRI-O. Pure."""

import re
from collections.abc import Mapping
from typing import Any

_NO_PROGRAM = re.compile(r'"(umbel|python3)": executable file not found|executable file `(umbel|python3)` not found')
_NO_PLATFORM = re.compile(r"no match for platform in manifest|no image found in (image index|manifest list) for arch")
_BAD_FORMAT = re.compile(r"exec .*: exec format error", re.IGNORECASE)
EXEC_FAILED = (1, 255)  # runc's exit code if the kernel refuses the program, depending on its version


def lacks_umbel(status: Mapping[str, Any]) -> bool:
    """Whether the runtime has not found the container's command. Text that the container wrote does not count."""
    end = _last_end(status)
    start_error = end.get("message", "") if end.get("reason") == "StartError" else ""
    return any(map(_NO_PROGRAM.search, (start_error, _waiting(status).get("message", ""))))


def has_wrong_architecture(status: Mapping[str, Any], *, log: str = "", was_wrong: bool = False) -> bool:
    """Whether the image has no variant for the node, or the node's kernel has refused its program.

    Args:
        log: The container's log, if the status has no copy of it. The runtime writes the kernel's error only there.
        was_wrong: Whether that was last reported. Before Kubernetes 1.32, the back-off between pulls has no cause.
    """
    if _BAD_FORMAT.fullmatch((_last_end(status).get("message") or log).strip()):
        return True
    is_backing_off = _waiting(status).get("reason") == "ImagePullBackOff"
    return bool(_NO_PLATFORM.search(_waiting(status).get("message", ""))) or (was_wrong and is_backing_off)


def may_have_failed_exec(status: Mapping[str, Any]) -> bool:
    """Whether only the container's log can tell if the kernel has refused its program."""
    end = _last_end(status)
    return not end.get("message") and end.get("reason") == "Error" and end.get("exitCode") in EXEC_FAILED


def _last_end(status: Mapping[str, Any]) -> Mapping[str, Any]:
    states = [status.get(name) or {} for name in ("state", "lastState")]
    ends = (state["terminated"] for state in states if state.get("terminated"))
    return {} if "running" in states[0] else next(ends, {})


def _waiting(status: Mapping[str, Any]) -> Mapping[str, Any]:
    return (status.get("state") or {}).get("waiting") or {}
