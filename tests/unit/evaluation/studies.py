"""Plays a script's job of several hospitals on the real coordinator, with outages and restarts of the server."""

import json
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any

import numpy as np
from scipy.special import expit

from umbel import metrics
from umbel.common.contracts.final_results import add_results
from umbel.core.coordinator import Coordinator
from umbel.core.global_model import Arrival
from umbel.core.host import complete
from umbel.privacy.terms import JobTerms
from umbel.report import records
from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.secure_aggregation.server_side import aggregation_of
from umbel.server.released_rounds import ReleasedRounds
from umbel.tensors.layout import Layout
from umbel.wire.evaluations import metrics_of

from .releasing import make_job, to_message

TRAINING_SILOS = "abcd"
TEST_SILOS = "wxyz"
ROLES = dict.fromkeys(TRAINING_SILOS, "Train") | dict.fromkeys(TEST_SILOS, "Evaluate")
LAYOUT = Layout.of({"slope": np.zeros(1)}, frozenset())


class Study:
    """The host and the storage of a job whose model is one slope. Each step depends on the last pooled AUC and loss.

    Args:
        absent: The rounds and silos that neither train nor evaluate.
        restarts: The rounds after whose release the server starts again from its saved state.
        events: What the operator tells the server after the release of a round, or for 0 at the start.
        rare: The silos in which only three patients are ill.
        fails_after: The round after whose release the job fails.
        alter: Changes a silo's evaluated metrics in place.
    """

    def __init__(
        self,
        seed: int = 0,
        *,
        total: int = 4,
        absent: Collection[tuple[int, str]] = (),
        restarts: Collection[int] = (),
        events: Mapping[int, Sequence[ev.Event]] | None = None,
        rare: Collection[str] = (),
        fails_after: int = 0,
        alter: Callable[[str, dict[str, float]], object] = lambda silo, values: None,
        stop_when: Mapping[str, Any] | None = None,
        **spec: Any,
    ) -> None:
        rounds = {"total": total, "quorum": 3, **({"stopWhen": stop_when} if stop_when else {})}
        spec |= {"app": {"script": "train.py"}, "rounds": rounds, "declared": {"better": "Higher"}}
        self.job = make_job(ROLES, ("auc", "recall", "mae"), **spec)
        random = np.random.default_rng(seed)
        self.features = {silo: random.normal(size=random.integers(150, 300)) for silo in ROLES}
        self.ill = {silo: random.random(len(x)) < expit(x - 0.5) for silo, x in self.features.items()}
        self.ill |= {silo: np.arange(len(self.ill[silo])) < 3 for silo in rare}
        self._absent, self._restarts, self._fails_after, self._alter = absent, set(restarts), fails_after, alter
        self._events = dict(events or {})
        self.history: list[dict[str, Any]] = []
        self.results: list[Mapping[str, Any]] = []
        self.models = [LAYOUT.empty()]
        LAYOUT.pack({"slope": np.array([0.1])}, self.models[0])
        self.end: do.Finish | None = None
        self.saved: dict[str, Any] = {}
        self._now, self._epoch = 0.0, 0
        self._start_server()
        while self.end is None:
            self._proceed()

    @property
    def published(self) -> list[dict[str, Any]]:
        """The history with the final results."""
        return [dict(add_results(record, self.results)) for record in self.history]

    def read(self) -> list[records.Record]:
        return records.parse_all("\n".join(map(json.dumps, self.history)), "history.jsonl", self.results)

    def predict(self, silo: str, round: int) -> np.ndarray:
        return expit(self._get_slope(round) * self.features[silo] + np.sin(7 * self.features[silo]) / (1 + round % 3))

    def _get_slope(self, round: int) -> float:
        return float(LAYOUT.views(self.models[round])["slope"][0])

    def _start_server(self) -> None:
        self._epoch += 1
        self._steps, self._tasks = deque(), deque()
        self.board = ReleasedRounds.from_json(self.saved.get("board", {}))
        self._model = aggregation_of(self.job).model(LAYOUT, self.models[-1].copy(), {})
        self.core = Coordinator(self.job, self._model, self, self, epoch=self._epoch, members=None, saved=self.saved)
        for session, silo in enumerate(ROLES, 1):
            self.core.handle(ev.Joined(silo, session, len(self.ill[silo]), False, 0))
        self.core.handle(ev.MembersChanged(frozenset(ROLES)))

    def _proceed(self) -> None:
        released = self.history[-1]["round"] if self.history else 0
        if self._steps:
            complete(self._steps.popleft())
        elif released in self._restarts:
            self._restarts.remove(released)
            self._start_server()
        elif released in self._events:
            for event in self._events.pop(released):
                self.core.handle(event)
        elif 0 < self._fails_after == released:
            self._fails_after = 0
            self.core.handle(ev.CannotContinue("StrategyFailed", "the strategy has raised"))
        elif self._tasks:
            self._answer(self._tasks.popleft())
        else:
            self._now = self.core.engine.wake_at
            self.core.handle(ev.Tick())

    def _answer(self, task: do.SendTask) -> None:
        silo, token = task.silo, (task.silo, self._epoch, task.round, task.attempt)
        if task.ending or (task.round, silo) in self._absent:
            reason = "DECLINE_DONE" if task.ending else "DECLINE_UNSUPPORTED"
            self.core.handle(ev.Declined(silo, task.round, task.attempt, evaluation=task.evaluation, reason=reason))
        elif task.evaluation:
            values = self._measure(silo, task.round)
            values |= {"auc": metrics.auc(self.ill[silo], self.predict(silo, task.round))}
            values |= {"recall": metrics.recall(self.ill[silo], self.predict(silo, task.round) > 0.5)}
            self._alter(silo, values)
            received = metrics_of(to_message(self.job, len(self.ill[silo]), values), JobTerms.of(self.job).metrics)
            self.core.take_evaluation(ev.EvaluationArrived(*token, len(self.ill[silo]), received))
        else:
            query, pooled = self._model.query, self.core.recorder.published
            reply = query.reply.empty()
            query.up.views(query.update_in(reply))["slope"][:] = pooled.get("auc", 1) * pooled.get("loss", 1) / 2
            event = ev.UpdateArrived(*token, 1, 1, False, 1.0, self._measure(silo, task.round - 1))
            self.core.take_update(Arrival(event, reply))
            self.core.flush()

    def _measure(self, silo: str, round: int) -> dict[str, float]:
        errors = abs(self.ill[silo] - self.predict(silo, round))
        return {"loss": float(-np.log1p(-errors).mean()), "mae": float(errors.mean())}

    # ---- the host and the storage

    def clock(self) -> float:
        return self._now

    date = clock

    def act(self, action: do.Action) -> None:
        if isinstance(action, do.SendTask):
            self._tasks.append(action)

    def queue(self, step) -> None:
        self._steps.append(step)

    def submit(self, work) -> None:
        work()

    async def compute(self, work):
        return work()

    def finish(self, end: do.Finish) -> None:
        self.end = end

    async def checkpoint(self, round: int, state) -> bool:
        self.models.append(self._model.model.copy())
        await self.save(state)
        return True

    async def save(self, state) -> None:
        self.saved = json.loads(json.dumps({**state, "board": self.board.to_json()}))

    async def keep_best(self, record, value) -> None:
        record.best = {"round": record.round, **value}

    async def publish(self, record, state) -> None:
        self.board = self.board.after(record)
        await self.save(state)
        self.history.append(json.loads(json.dumps(record.to_json(), allow_nan=False)))

    async def publish_results(self, results, state) -> None:
        await self.save(state)
        self.results = json.loads(json.dumps(results, allow_nan=False))
