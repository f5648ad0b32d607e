"""Dropouts at each step of the protocol: the model equals the reference's, and never gets two different sums."""

import itertools
import struct
from collections import defaultdict
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
from reference import problem
from reference.cases import Case
from reference.deployment import Crash, Deployment
from reference.masked import MaskedDeployment
from reference.numpy_federation import Federation

from umbel.common.contracts.continued_job import EarlierJob
from umbel.rounds import events as ev
from umbel.wire import umbel_pb2 as pb

STEPS = ("begin", "all_keys", "your_shares", "survivors", "signatures")
KINDS = ("UPDATES", "TRAINING_METRICS", "EVALUATION_METRICS")


class Short(Case):
    total = 2


class Watched(MaskedDeployment):
    """``sums``: the lists of survivors for which any silo has revealed shares, by what was summed."""

    def __init__(self, case: Case, folder: Path) -> None:
        self.contexts: dict[bytes, pb.SumContext] = {}
        self.lists: dict[bytes, tuple[str, ...]] = {}
        self.sums: dict[tuple[int, bytes], set[tuple[str, ...]]] = defaultdict(set)
        super().__init__(case, folder)

    def post(self, name: str, step: pb.SumStep) -> None:
        if step.begin:
            self.contexts[step.id] = pb.SumContext.FromString(step.begin)
        if step.survivors.names:
            self.lists[step.id] = tuple(step.survivors.names)
        super().post(name, step)

    def receive(self, name: str, step: pb.SumStep) -> None:
        if step.reveal.of:
            self.sums[self.contexts[step.id].kind, self.contexts[step.id].subject].add(self.lists[step.id])
        super().receive(name, step)

    def is_at(self, step: pb.SumStep, kind: str, name: str) -> bool:
        context = self.contexts[step.id]
        return (context.round, pb.SumContext.Kind.Name(context.kind), step.WhichOneof("step")) == (2, kind, name)

    def check(self) -> list[dict]:
        """Runs the job, checks the model and that each sum had one list of survivors, and returns the records."""
        self.run()
        assert self.end.outcome == "Complete", self.end.message
        wanted = Federation(self.case, self.rounds).models[-1].weights
        np.testing.assert_allclose(self.layout.views(self.model.model)["w"], wanted, atol=2e-5)
        assert all(len(lists) == 1 for lists in self.sums.values())
        return list(self.board.rounds)


@pytest.mark.parametrize("how", ["silent", "restarted", "reconnected"])
@pytest.mark.parametrize(("kind", "at"), list(itertools.product(("UPDATES", "EVALUATION_METRICS"), STEPS)))
def test_two_silos_are_lost_at_a_step(kind: str, at: str, how: str, tmp_path: Path) -> None:
    hit: set[str] = set()

    class Losing(Watched):
        def deliver(self, name: str, step: pb.SumStep) -> None:
            if name in "ae" and name not in hit and self.is_at(step, kind, at):
                hit.add(name)
                if how != "silent":
                    self.connect(name, restart=how == "restarted")
            elif not (how == "silent" and name in hit and self.contexts[step.id].round == 2):
                super().deliver(name, step)

        def perform(self, action, task, cut=None):
            if how == "silent" and action.silo in hit:
                self.connect(action.silo, restart=True)
                while any(name == action.silo for name, _ in self.mail):
                    Watched.deliver(self, *self.mail.popleft())
            return super().perform(action, task, cut)

    played = Losing(Short(masks="Quorum"), tmp_path)
    first, second = played.check()
    assert hit == set("ae")
    before_upload = kind == "UPDATES" and at in ("begin", "all_keys", "your_shares")
    # A restart loses the silo's secrets, but at the first step it has none yet.
    recovers = how == "reconnected" or (how == "restarted" and at == "begin")
    dropped = before_upload and not recovers
    assert (first["full"], second["full"]) == (6, 4 if dropped else 6)
    assert "loss" in second["evaluate"]


@pytest.mark.parametrize(("kind", "at"), list(itertools.product(KINDS, STEPS)))
def test_the_server_is_killed_at_a_step(kind: str, at: str, tmp_path: Path) -> None:
    """One silo is left out before the crash and is ready after it."""

    class Killed(Watched):
        def deliver(self, name: str, step: pb.SumStep) -> None:
            super().deliver(name, step)
            if self.epoch == 1 and name == "e" and self.is_at(step, kind, at):
                raise Crash

        def perform(self, action, task, cut=None):
            self.silos[action.silo].app.faulty = (self.epoch, task.round, action.silo) == (1, 2, "b")
            return super().perform(action, task, cut)

    played = Killed(Short(masks="Quorum"), tmp_path)
    last = played.check()[-1]
    assert played.epoch == 2
    unmasked_before = at == "signatures" or (kind != "UPDATES" and (kind, at) != ("TRAINING_METRICS", "begin"))
    assert last["full"] == (5 if unmasked_before else 6)


def test_a_round_that_was_unmasked_waits_for_its_survivors_and_repeats_their_steps(tmp_path: Path) -> None:
    class Bound(Watched):
        waited = None

        async def checkpoint(self, round_: int, state) -> bool:
            if round_ == 2 and self.waited is None:
                self.waited = ""
                self.core.handle(ev.Left("c", self.core.engine._state.membership.session_number("c")))
                return False
            return await super().checkpoint(round_, state)

        def wake_at(self) -> float:
            if (view := self.core.engine.view(self.now)).reason == "WaitingForSurvivors":
                self.waited = view.message
                self.connect("c", restart=True)
                return self.now
            return super().wake_at()

    played = Bound(Short(event="straggler", masks="Quorum"), tmp_path)
    records = played.check()
    assert played.waited.startswith("1 of the 6 silos in it must come back")
    assert [it["reason"] for it in records] == ["", "CheckpointFailed", "CohortBound", ""]
    assert (records[-1]["full"], records[-1]["partial"]) == (5, 1)


@pytest.mark.parametrize("wrong", ["word", "share"])
def test_a_wrong_word_or_share_abandons_the_attempt_and_changes_nothing(wrong: str, tmp_path: Path) -> None:
    class Spoiling(Watched):
        def arrives(self, name: str, data: bytes) -> np.ndarray:
            upload = super().arrives(name, data)
            if wrong == "word" and name == "b" and len(self.board.rounds) == 1:
                upload[40] ^= 1
            return upload

        def receive(self, name: str, step: pb.SumStep) -> None:
            if wrong == "share" and name == "b" and len(self.board.rounds) == 1 and step.reveal.of:
                step.reveal.of["d"] = bytes(33)
            super().receive(name, step)

    played = Spoiling(Short(masks="Quorum"), tmp_path / "masked")
    assert [it["reason"] for it in played.check()] == ["", "BadSum", ""]
    (plain := Deployment(Short(), tmp_path / "plain")).run()
    assert played.model.model.tobytes() == plain.model.model.tobytes()


@pytest.mark.parametrize("algorithm", ["FedAvg", "FedAdam", "FedNova", "q-FedAvg", "SCAFFOLD"])
@pytest.mark.parametrize("event", ["straggler", "refused update"])
def test_masks_change_no_bit(algorithm: str, event: str, tmp_path: Path) -> None:
    masked = MaskedDeployment(Short(algorithm, event, buffers=True, masks="Quorum"), tmp_path / "masked")
    plain = Deployment(Short(algorithm, event, buffers=True), tmp_path / "plain")
    masked.run()
    plain.run()
    assert masked.model.broadcast.tobytes() == plain.model.broadcast.tobytes()
    for one, other in zip(masked.board.rounds, plain.board.rounds, strict=True):
        assert all(one[name] == other[name] for name in ("train", "evaluate", "full", "partial", "updateNorm"))


def test_no_update_loss_or_step_count_is_in_what_the_server_gets(tmp_path: Path, monkeypatch) -> None:
    """Every word looks random, so no encoding of a planted value can be among them."""
    loss = 0.8236471928374
    steps = 1777
    monkeypatch.setattr(problem, "loss", lambda *_: loss)
    monkeypatch.setattr(problem, "held_out_loss", lambda *_: loss)
    monkeypatch.setattr(problem, "gradient", lambda *_: np.full(problem.SIZE, 2.0**-8))
    monkeypatch.setitem(problem.STEPS, "a", steps)
    played = MaskedDeployment(Short("FedNova", dtype="float64", masks="Quorum"), tmp_path)
    played.run()
    assert played.board.rounds[0]["train"] == played.board.rounds[0]["evaluate"] == {"loss": loss}
    everything = b"".join(played.seen)
    update_of_a = -steps * 2.0**-11
    planted = [struct.pack("<d", loss), struct.pack("<d", update_of_a), struct.pack("<q", steps)]
    assert not [it for it in planted if it in everything]
    assert set(played.headers) == {("job_uid", "round", "attempt", "epoch", "length", "codec")}
    for words in played.vectors:
        assert len(np.unique(words)) == len(words)
        assert np.abs(words.view(np.int64)).min() > 2**20


@pytest.mark.parametrize("change", ["examples", "uncounted steps"])
def test_a_sum_that_cannot_be_repeated_alike_is_not_repeated(change: str, tmp_path: Path, monkeypatch, caplog) -> None:
    class Changing(Watched):
        def sealed(self, name: str, task: pb.Task, result):
            if change == "uncounted steps" and name == "a" and task.phase == pb.TRAIN:
                self.works[name].work.was_stopped = task.attempt == 1
                result = replace(result, steps_done=0, steps_planned=0)
            return super().sealed(name, task, result)

        async def checkpoint(self, round_: int, state) -> bool:
            assert self.epoch == 1, "a second sum was unmasked"
            if change == "examples":
                monkeypatch.setitem(problem.EXAMPLES, "a", 21)
                self.protections["a"].declares(21)
            raise Crash

    (played := Changing(Short(masks="Quorum"), tmp_path)).run()
    assert played.end.outcome == "Failed"
    assert "see" in played.end.message
    assert "start a new job from the last model" in caplog.text


def test_a_continued_job_knows_the_sums_of_the_earlier_one(tmp_path: Path, monkeypatch) -> None:
    MaskedDeployment(Short(masks="Quorum"), tmp_path / "earlier").run()
    earlier = EarlierJob(tmp_path / "earlier/a", "uid")
    monkeypatch.setattr(
        "umbel.client.privacy.masked_tasks.EarlierJob", SimpleNamespace(from_environment=lambda: earlier)
    )
    MaskedDeployment(Short(masks="Quorum"), tmp_path / "later")
    assert (tmp_path / "later/a/sums.jsonl").read_text() == (tmp_path / "earlier/a/sums.jsonl").read_text() != ""
