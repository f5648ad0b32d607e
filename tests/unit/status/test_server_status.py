"""A server's status on its way from the server to the hub and the console, also between releases."""

import contextlib
import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from umbel.rounds.saved_state import SavedState
from umbel.runner.directory import RunFacts
from umbel.runner.status_reader import parse_status
from umbel.status.decoder import MalformedStatus, decode_status, decode_status_with, find_end_warnings
from umbel.status.server import encode_status
from umbel.status.warnings import END_WARNINGS

# A status with every key of 0.10.0.
OF_0_10: dict[str, Any] = {
    "job": "digits",
    "namespace": "default",
    "uid": "0f3c",
    "epoch": 2,
    "phase": "Complete",
    "reason": "AllRoundsCommitted",
    "message": "1 round committed",
    "warnings": {"LossRose": "the loss rose"},
    "round": 1,
    "attempt": 1,
    "total": None,
    "members": 3,
    "connected": 2,
    "invited": 0,
    "devices": {"connected": 2, "resting": 0, "handoverUntil": "2027-01-02T00:00:00Z"},
    "queued": 1,
    "paused": 1,
    "silos": [{"name": "lyon", "state": "Ended", "rounds": "All"}],
    "secondsToDeadline": None,
    "secondsToEnd": 12.5,
    "mayEndEarly": True,
    "metrics": {"train": {"loss": 0.5}, "evaluate": {}},
    "history": [{"round": 1, "attempt": 1, "outcome": "Committed", "timedOut": 1, "rejected": {"too_late": 1}}],
    "initial": {"round": 0, "evaluate": {"loss": 0.75}},
    "gains": [{"baseline": "Initial", "metric": "loss", "silos": 3}],
    "curve": [{"round": 1, "train": {"loss": 0.5}}],
    "model": {
        "round": 1,
        "digest": "sha256:1",
        "path": "/state/a",
        "best": {"round": 1, "digest": "sha256:1", "path": "/state/b", "metric": "loss", "value": 0.5},
    },
    "output": {"written": True, "message": ""},
    "copying": False,
    "preparing": True,
    "handedOver": True,
    "bytes": {"up": 9, "down": 8},
    "privacy": {"unit": "Example", "delta": 1e-5, "budget": 8.0, "epsilon": 0.0},
}
JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=3),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.sampled_from(["round", "name", "seconds"]), inner),
    max_leaves=4,
)


def test_the_json_keeps_the_keys_and_values_of_0_10() -> None:
    assert json.loads(json.dumps(encode_status(decode_status_with(OF_0_10, dict)))) == OF_0_10


def test_the_hub_and_the_console_read_the_same_round() -> None:
    (lean,), (whole,) = decode_status(OF_0_10).history, parse_status(OF_0_10).history
    assert (lean.committed, lean.timed_out, lean.rejected) == (True, 1, {"too_late": 1})
    assert (whole.committed, whole.counts["timedOut"], whole.counts["rejected"]) == (True, 1, 1)


def test_unknown_keys_are_ignored_and_unknown_codes_are_kept() -> None:
    later = {"phase": "Tuning", "reason": "Later", "warnings": {"New": "text"}, "endWarnings": ["Newer"], "key": [1]}
    status = decode_status({**later, "history": [{"round": 1, "key": {}}], "silos": [{"name": "a", "reason": "Odd"}]})
    assert (status.phase, status.reason, status.silos[0].reason) == ("Tuning", "Later", "Odd")
    assert (status.warnings, status.end_warnings) == ({"New": "text"}, ("Newer",))


def test_counts_and_countdowns_are_no_change() -> None:
    moving = {"connected": 3, "invited": 3, "members": 4, "paused": 0, "secondsToEnd": 2.0, "bytes": {"up": 1}}
    assert decode_status(OF_0_10 | moving) == decode_status(OF_0_10) != decode_status(OF_0_10 | {"attempt": 2})


@pytest.mark.parametrize(
    ("change", "key"),
    [
        ({"phase": None}, "phase"),
        ({"model": {"round": 1}}, "model.digest"),
        ({"output": {"written": "perhaps"}}, "output.written"),
        ({"history": "none"}, "history"),
        ({"history": [{"round": 10**30}]}, "history.0.round"),
        ({"history": [{"round": 1, "outcome": None}]}, "history.0.outcome"),
    ],
)
def test_a_malformed_status_names_its_key(change: dict[str, Any], key: str) -> None:
    with pytest.raises(MalformedStatus, match=f"^{key}: "):
        decode_status(OF_0_10 | change)


@pytest.mark.parametrize(
    ("change", "key"),
    [
        ({"warnings": ["text"]}, "warnings"),
        ({"warnings": {"not a reason": "text"}}, "warnings.not a reason.[key]"),
        ({"reason": "not a reason"}, "reason"),
        ({"secondsToEnd": float("nan")}, "secondsToEnd"),
        ({"history": [{"round": 1, "started": 1e30}]}, "history.0.started"),
        ({"history": [{"round": 1, "updateNorm": float("inf")}]}, "history.0.updateNorm"),
        ({"history": [{"round": 1, "bytesUp": 10**30}]}, "history.0.bytesUp"),
        ({"history": [{"round": 1, "evaluate": {"loss": None}}]}, "history.0.evaluate.loss"),
        ({"gains": [{"low": float("nan")}]}, "gains.0"),
        ({"devices": {"connected": 1, "handoverUntil": "soon"}}, "devices.handoverUntil"),
    ],
)
def test_any_other_invalid_value_is_left_out_with_a_warning(change: dict[str, Any], key: str) -> None:
    status = decode_status(OF_0_10 | change)
    assert (status.phase, status.model, len(status.history)) == ("Complete", decode_status(OF_0_10).model, 1)
    assert status.warnings["MalformedStatus"].endswith(f": {key}")


@given(st.sampled_from(sorted(OF_0_10)), JSON)
def test_no_value_raises_another_error(key: str, value: Any) -> None:
    for decode in (decode_status, parse_status):
        with contextlib.suppress(MalformedStatus):
            decode(OF_0_10 | {key: value})


@pytest.mark.parametrize("code", END_WARNINGS)
def test_each_warning_is_found_in_the_message_of_a_release_without_codes(code: str) -> None:
    """The texts are still those of 0.10. If you reword one, keep its old text here."""
    message = f"3 rounds committed; {END_WARNINGS[code].text}"
    assert find_end_warnings(message) == (code,)
    assert SavedState.from_json(SavedState(message=message).to_json()).end_warnings == (code,)


def test_the_wording_of_0_5_is_found() -> None:
    message = "at least one silo has resumed its script from a checkpoint, which may have changed the model"
    assert find_end_warnings(message) == ("ScriptResumed",)


@pytest.mark.parametrize(
    ("codes", "resumed", "warns"),
    [
        ([], False, False),
        (["ScriptResumed"], True, False),
        (["ScriptsEndedEarly", "OptimizersContinued"], False, True),
        (["OfALaterRelease"], False, True),
    ],
)
def test_a_run_keeps_its_last_message_if_that_warns(codes: list[str], resumed: bool, warns: bool) -> None:
    facts = RunFacts("uid", "source")
    facts.note_end_warnings("any words", codes)
    assert (facts.resumed, facts.warnings) == (resumed, ["any words"] * warns)
