"""A modified server changes each field of `SumContext` and `Task` in turn, from the start and between two attempts.

A new field fails the first test until it is in one of the tables here.
"""

import asyncio
import json
import math
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest
from reference.masked import MaskedDeployment

from umbel.core.task_batch import JoinedJob
from umbel.secure_aggregation import masked_rounds
from umbel.secure_aggregation.identity import Objection
from umbel.secure_aggregation.masking_silo import UPDATES
from umbel.secure_aggregation.server_parameters import check_algorithm
from umbel.secure_aggregation.server_sum import ServerSum
from umbel.secure_aggregation.unmasking_journal import JournalEntry, UnmaskingJournal
from umbel.tensors.layout import Layout
from umbel.wire import umbel_pb2 as pb

from .curious_server import CHECKPOINT, Curious, OneRound
from .pinned_silos import MODEL, SILOS, TERMS, Silo, all_keys, context

ROOT = Path(__file__).parents[3]


@dataclass(frozen=True)
class Change:
    """A new value for ``field``, in a job with ``algorithm``. ``objection`` is a part of what the silos log."""

    field: str
    value: Any
    objection: str = ""
    algorithm: str = "FedAvg"

    def __str__(self) -> str:
        return f"{self.field}-{self.algorithm}"

    def apply(self, message: pb.SumContext | pb.Task) -> None:
        """Changes the message if it has the field. Entries of a map are added to those that it has."""
        message_type, name = self.field.split(".")
        if message_type != type(message).__name__:
            return
        if not isinstance(self.value, dict):
            message.ClearField(name)
        message.MergeFrom(type(message)(**{name: self.value}))


# Derived from the terms or validated: no update is sent.
REFUSED = [
    Change("SumContext.job_uid", "other", "belongs to another job"),
    Change("SumContext.threshold", 3, "is not approved"),
    Change("SumContext.cohort", dict.fromkeys(SILOS, 777), "examples has changed|weight that the silo did not declare"),
    Change("SumContext.subject", bytes(32), "a different model"),
    Change("SumContext.layout", bytes(32), "different settings or layouts"),
    Change("SumContext.rounds", 9, "different settings or layouts"),
    Change("SumContext.parameters", {"mu": 100.0}, "different strategy parameters"),
    Change("SumContext.state", {"reference": 0.0}, "state is not valid", "q-FedAvg"),
    Change("SumContext.state", {"reference": 1.0}, "state is not valid", "FedNova"),
    Change("SumContext.planned_steps", math.nan, "not a number of steps", "FedNova"),
    Change("SumContext.reply_bound", 64.0, "reply_bound is 64.0", "SCAFFOLD"),
    Change("SumContext.reply_bound", 1e-9, "reply_bound is 1e-09", "FedDyn"),
    Change("SumContext.carries", False, "without carries"),
    Change("Task.strategy", "FedProx", "a different strategy"),
    Change("Task.strategy_parameters", {"mu": 100.0}, "different strategy parameters"),
    Change("Task.training_loss", True, "training_loss does not match"),
    Change("Task.rounds", 9, "different settings or layouts"),
    Change("Task.model_codec", "int4", "has a codec"),
    Change("Task.model_difference", {"base": "held", "digest": "crafted"}, "is a difference"),
]
# Accepted in a first attempt, and pinned by the journal once that is unmasked.
PINNED = [
    Change("SumContext.planned_steps", 50.0, "was unmasked before", "FedNova"),
    Change("SumContext.state", {"reference": 0.5}, "was unmasked before", "q-FedAvg"),
    Change("Task.training_loss", True, "changed its settings", "FedDyn"),
    Change("Task.model_codec", "bfloat16", "changed its settings"),
]
# Without effect on a repeated sum of updates. `subject` covers the model, and the journal has the steps.
IGNORED = [
    Change("SumContext.census", True),  # test_census.py has its effect on metrics
    Change("Task.model_digest", "other"),
    Change("Task.oldest_round", 1),
    Change("Task.seconds_left", 0.001),
    Change("Task.grace_seconds", 1e6),
    Change("Task.timeout_seconds", 0.001),
    Change("Task.accepts_partial", False),
    Change("Task.committed", {"receipt": 7, "round": 1}),  # it matters only to a silo that stores state
]
# These match a task with its sum, so the training does not begin.
UNMATCHED = [
    Change(f"{message}.{name}", 7) for message in ("SumContext", "Task") for name in ("epoch", "round", "attempt")
]
TESTED_SEPARATELY = {"SumContext.kind", "Task.phase", "Task.model_version"}
# The server keeps some choice, and the manual says what it gains.
DOCUMENTED = {
    *(f"SumContext.{name}" for name in ("round", "cohort", "subject", "layout", "rounds", "parameters", "state")),
    "SumContext.planned_steps",
    *(f"Task.{name}" for name in ("seconds_left", "grace_seconds", "timeout_seconds", "accepts_partial")),
    *(f"Task.{name}" for name in ("strategy_parameters", "training_loss", "model_codec", "committed")),
}


class Modified(Curious):
    """A server that unmasks round 1, loses it and repeats it. It changes a field from the epoch ``since`` on."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch, change: Change, *, since: int) -> None:
        self._change = change
        self._since = since
        self.upload_epochs: set[int] = set()
        monkeypatch.setattr(masked_rounds, "ServerSum", self._begin_sum)
        monkeypatch.syspath_prepend(ROOT / "examples/custom-algorithm")
        super().__init__(folder, CHECKPOINT, (None, None), leaves=False, algorithm=change.algorithm)

    def _begin_sum(self, sum_context: pb.SumContext, *arguments) -> ServerSum:
        if self.epoch >= self._since:
            self._change.apply(sum_context)
        return ServerSum(sum_context, *arguments)

    def perform(self, action, task, cut=None):
        if self.epoch >= self._since and not action.evaluation:
            self._change.apply(task)
        return super().perform(action, task, cut)

    def arrives(self, name: str, data: bytes):
        self.upload_epochs.add(self.epoch)
        return super().arrives(name, data)


def test_every_field_is_classified() -> None:
    fields = {
        f"{type_.__name__}.{field.name}" for type_ in (pb.SumContext, pb.Task) for field in type_.DESCRIPTOR.fields
    }
    changed = {change.field for change in (*REFUSED, *PINNED, *IGNORED, *UNMATCHED)}
    assert fields == changed | TESTED_SEPARATELY
    assert fields >= DOCUMENTED


def test_the_manual_names_each_field_that_the_server_can_choose() -> None:
    section = (ROOT / "docs/security.md").read_text().split("### Parameters from the server")[1].split("\n## ")[0]
    assert [field for field in DOCUMENTED if f"`{field.split('.')[1]}`" not in section] == []


@pytest.mark.parametrize("since", [1, 2], ids=["at once", "between attempts"])
@pytest.mark.parametrize("change", REFUSED, ids=str)
def test_no_update_is_sent_for_an_invalid_field(change: Change, since: int, tmp_path, monkeypatch, caplog) -> None:
    server = Modified(tmp_path, monkeypatch, change, since=since)
    server.run()
    assert server.upload_epochs == set(range(1, since))
    assert any(objection in caplog.text for objection in change.objection.split("|"))


@pytest.mark.parametrize("change", PINNED, ids=str)
def test_a_pinned_field_may_have_any_one_value(change: Change, tmp_path, monkeypatch) -> None:
    assert Modified(tmp_path, monkeypatch, change, since=1).count_different_sums() == 1


@pytest.mark.parametrize("change", PINNED, ids=str)
def test_a_pinned_field_cannot_change_between_attempts(change: Change, tmp_path, monkeypatch, caplog) -> None:
    server = Modified(tmp_path, monkeypatch, change, since=2)
    server.run()
    assert len(server.unmasked[UPDATES]) == 1
    assert change.objection in caplog.text


@pytest.mark.parametrize("change", IGNORED, ids=str)
def test_an_ignored_field_gives_the_same_sum_again(change: Change, tmp_path, monkeypatch) -> None:
    server = Modified(tmp_path, monkeypatch, change, since=2)
    assert server.count_different_sums() == 1
    assert len(server.unmasked[UPDATES]) == 2


@pytest.mark.parametrize("change", UNMATCHED, ids=str)
def test_a_task_waits_for_the_sum_of_its_own_attempt(change: Change, tmp_path, monkeypatch) -> None:
    server = Modified(tmp_path, monkeypatch, change, since=2)

    async def run_in_event_loop() -> None:
        server.run()

    with pytest.raises(AssertionError, match="it waits"):
        asyncio.run(run_in_event_loop())
    assert server.upload_epochs == {1}


@pytest.mark.parametrize("kind", [0, pb.SumContext.TRAINING_METRICS, pb.SumContext.ANSWERS, 9])
def test_a_sum_of_updates_cannot_pass_for_another_kind(kind: int) -> None:
    changed = pb.SumContext.FromString(context())
    changed.kind = kind
    assert Silo("a").tell(begin=changed.SerializeToString()).out


def test_a_task_of_an_unknown_phase_is_declined(tmp_path, monkeypatch, caplog) -> None:
    server = Modified(tmp_path, monkeypatch, Change("Task.phase", 9), since=1)
    server.run()
    assert not server.upload_epochs
    assert "neither a training nor an evaluation" in caplog.text


def test_a_silo_that_got_another_model_version_sends_nothing(tmp_path: Path, caplog) -> None:
    class Stale(MaskedDeployment):
        def perform(self, action, task, cut=None):
            if action.silo == "a" and not action.evaluation:
                task.model_version = 0
            return super().perform(action, task, cut)

    server = Stale(OneRound(masks="Everyone"), tmp_path, total=2)
    server.run()
    assert (server.end.outcome, len(server.rounds)) == ("Failed", 1)
    assert "a different model" in caplog.text


@pytest.mark.parametrize("change", [{"planned_steps": 3.0}, {"census": True}, {"layout": b"x"}, {"epoch": 2}], ids=str)
def test_a_valid_value_cannot_go_to_one_silo_alone(change) -> None:
    silos = {name: Silo(name) for name in SILOS}
    keys = all_keys(silos, a=context(**change))
    assert all(silo.tell(all_keys=keys).out for silo in silos.values())


def test_a_sum_of_another_round_does_not_erase_the_first_from_the_journal() -> None:
    lines: list[str] = []
    journal = UnmaskingJournal([], lines.append)
    first, second = (pb.SumContext.FromString(context(round=number)) for number in (1, 2))
    for sum_context, steps in ((first, [2, 5]), (second, [5, 5])):
        journal.note_upload(sum_context, steps, 7)
        journal.write(sum_context, JournalEntry.of(sum_context, SILOS, steps))
    for reader in (journal, UnmaskingJournal(lines, lines.append)):
        assert not reader.find(first).allows(JournalEntry.of(first, SILOS, [5, 5]))
        assert reader.find_uploaded_steps(first) == [2, 5]


def test_the_journal_keeps_the_fields_that_earlier_releases_read() -> None:
    lines: list[str] = []
    UnmaskingJournal([], lines.append).note_upload(pb.SumContext.FromString(context()), [2, 5], 7)
    fields = {"round": 1, "survivors": {}, "numbers": [7], "steps": [2, 5]}
    assert json.loads(lines[0]) == [f"upload/1/{MODEL.hex()}", fields]


@pytest.mark.parametrize(
    ("change", "objection"),
    [
        ({"algorithm": ""}, "omitted the client-side logic"),
        ({"parameters": {"clientLearningRate": 9.0}}, "different parameters"),
    ],
)
def test_the_welcome_cannot_change_the_approved_algorithm(change: dict[str, Any], objection: str) -> None:
    parameters = {"clientLearningRate": 0.1}
    terms = replace(TERMS, strategy="SCAFFOLD", weighting="Uniform", parameters=parameters)
    signed = pb.SumContext(parameters=parameters)
    job = JoinedJob("uid", seed=0, config={}, model=Layout(()), algorithm="SCAFFOLD", parameters=parameters)
    check_algorithm(terms, signed, job, reply_bound=0.0)
    with pytest.raises(Objection, match=objection):
        check_algorithm(terms, signed, replace(job, **change), reply_bound=0.0)
