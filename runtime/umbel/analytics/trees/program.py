"""The step `trees` at the server. It saves after each boosting round, before any silo learns of it."""

import functools
import itertools
from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.analytics.trees.export import inputs_of, xgboost_json
from umbel.analytics.trees.grower import Grower
from umbel.analytics.trees.model import BoostingSetup, Integers, Tree, digest_after
from umbel.analytics.trees.objective import Objective, auc
from umbel.analytics.trees.preparing import prepare
from umbel.analytics.trees.questions import UNKNOWN_MODEL
from umbel.manifest.fields.analysis import Analysis, Trees
from umbel.sdk.questions import ProgramContext, Silos, SilosRefused

ROUNDS_AT_ONCE = 8  # the largest trees of the most classes then fit into a payload
ATTEMPTS = 5  # of one question, if silos restart again and again


def boost(silos: Silos, ctx: ProgramContext, analysis: Analysis, index: int, step: Trees) -> dict[str, Any]:
    """Trains the model of spec.analysis.steps[index], writes its file, and returns its result."""
    with ctx.without_journal():
        if "setup" not in ctx.state:
            setup, basis = prepare(silos, ctx, index, analysis, step)
            ctx.save(ctx.state | {"setup": setup.json, "behind": basis, "rounds": [], "scores": []})
        boosting = _Boosting(silos, ctx, index, step, len(analysis.columns[step.target].categories))
        boosting.run()
    kept = boosting.rounds[: boosting.best]
    name = f"trees-{index + 1}.json"
    ctx.write(name, xgboost_json(analysis, step, boosting.setup, kept))
    curve = {group: [scores[group] for scores in boosting.scores] for group in ("train", "heldOut")}
    return dict(ctx.state["behind"]) | {
        "target": step.target,
        "kind": "Classification" if boosting.objective.classes else "Regression",
        "classes": list(analysis.columns[step.target].categories),
        "features": list(analysis.features(step)),
        "inputs": list(inputs_of(analysis, step).values()),
        "file": name,
        "trees": len(kept),
        "grownTrees": len(boosting.rounds),
        "importances": _importances(boosting.setup, [*itertools.chain(*kept)]),
        "curve": {"metric": boosting.objective.metric, **curve} | ({} if step.early_stopping else {"heldOut": None}),
        "auc": boosting.scores[len(kept) - 1]["auc"],
    }


class _Boosting:
    """The server's state while it boosts.

    ``rounds`` has the trees of each boosting round, and ``scores`` the model's scores after each.
    """

    def __init__(self, silos: Silos, ctx: ProgramContext, index: int, step: Trees, classes: int) -> None:
        self._silos = silos
        self._ctx = ctx
        self._index = index
        self._step = step
        self.setup = BoostingSetup.from_json(ctx.state["setup"])
        self.objective = Objective(classes, self.setup.scale)
        self.rounds: list[list[Tree]] = []
        self.scores: list[dict[str, Any]] = list(ctx.state["scores"])
        self._digests = [self.setup.digest]
        for trees in ctx.state["rounds"]:
            self._append([Tree(**tree) for tree in trees])

    @property
    def best(self) -> int:
        """The number of rounds to keep."""
        if not self._step.early_stopping or not self.scores:
            return len(self.scores)
        return 1 + int(np.argmin([scores["heldOut"] for scores in self.scores]))

    def run(self) -> None:
        grower = Grower(self.setup, self._step, self.objective.units, self._ctx.min_examples)
        patience = self._step.early_stopping.patience if self._step.early_stopping else 1
        self._sum("trees_begin", **self._begin_payload())
        while True:
            # The silos get the newest round with the question for its scores.
            if len(self.scores) < len(self.rounds):
                self.scores.append(
                    self._compute_scores(self._sum("trees_scores", **self._rounds_payload(len(self.rounds) - 1, 1)))
                )
            if len(self.rounds) == self._step.trees or len(self.rounds) - self.best >= patience:
                return
            self._ctx.progress(f"tree {len(self.rounds) + 1} of {self._step.trees}")
            outputs = range(self.objective.outputs)
            self._append([grower.grow(functools.partial(self._histograms, output)) for output in outputs])
            rounds = [[vars(tree) for tree in trees] for trees in self.rounds]
            self._ctx.save(self._ctx.state | {"rounds": rounds, "scores": list(self.scores)})

    def _append(self, trees: list[Tree]) -> None:
        self.rounds.append(trees)
        self._digests.append(digest_after(self._digests[-1], [tree.for_silos for tree in trees]))

    def _rounds_payload(self, start: int, count: int) -> dict[str, Any]:
        rounds = [[tree.for_silos for tree in trees] for trees in self.rounds[start : start + count]]
        return {"model": self._digests[start], "rounds": rounds}

    def _histograms(self, output: int, splits: Integers, nodes: Sequence[int]) -> Integers:
        return self._sum("trees_histograms", model=self._digests[-1], output=output, splits=splits, nodes=nodes)["sums"]

    def _sum(self, name: str, **payload: Any) -> dict[str, NDArray[Any]]:
        """Sends the whole model if a silo lacks it, and asks again."""
        attempt = 0
        while True:
            try:
                if attempt:
                    self._send_model()
                return self._silos.sum(name, step=self._index, **payload)
            except SilosRefused as error:
                attempt += 1
                others = {silo: refusal for silo, refusal in error.refusals.items() if refusal.reason != UNKNOWN_MODEL}
                if others:
                    raise SilosRefused(error.question, others) from error.__cause__
                if attempt == ATTEMPTS:
                    raise

    def _begin_payload(self) -> dict[str, Any]:
        return {"setup": self.setup.json, "rounds": len(self.rounds)}

    def _send_model(self) -> None:
        self._silos.sum("trees_begin", step=self._index, **self._begin_payload())
        for start in range(0, len(self.rounds), ROUNDS_AT_ONCE):
            self._silos.sum("trees_add", step=self._index, **self._rounds_payload(start, ROUNDS_AT_ONCE))

    def _compute_scores(self, sums: dict[str, NDArray[Any]]) -> dict[str, Any]:
        basis = self._ctx.state["behind"]
        rows = {"train": basis["rows"] - basis["heldOutRows"], "heldOut": basis["heldOutRows"]}
        losses = {
            group: self.objective.mean_loss(loss, count) if count else None
            for (group, count), loss in zip(rows.items(), sums["loss"], strict=True)
        }
        areas = {group: auc(total, self._ctx.min_examples) for group, total in zip(rows, sums["margins"], strict=True)}
        return {**losses, "auc": areas if self.objective.classes == 2 else None}


def _importances(setup: BoostingSetup, trees: Sequence[Tree]) -> list[dict[str, Any]]:
    """Returns each feature's share of the total gain and its number of splits, the most important first."""
    features = np.concatenate([tree.splits[:, 1] for tree in trees])
    gains = np.bincount(features, np.concatenate([tree.gains for tree in trees]), len(setup.features))
    splits = np.bincount(features, minlength=len(setup.features))
    return [
        {
            "feature": setup.features[int(feature)].name,
            "gain": float(gains[feature] / (gains.sum() or 1)),
            "splits": int(splits[feature]),
        }
        for feature in np.argsort(-gains, kind="stable")
    ]
