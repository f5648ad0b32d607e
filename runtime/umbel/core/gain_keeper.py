"""Keeps the gains of ``spec.results.compareWith`` until the job is Complete.

Nobody knows in advance which evaluation is the last, so the silos compare in each one. Only the last model's gains are
published: a baseline stays the same from round to round, so a series of gains could be solved for the silos' values.
For the same reason, differences that come without masks are blurred here. Under masks, each silo blurs its own.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from umbel.aggregation.blur import Blur
from umbel.aggregation.gains import Gain, GainTotal, add_gains, compute_gains
from umbel.aggregation.release import Reducer
from umbel.common.contracts import job_states
from umbel.common.contracts.gain_baselines import ALONE, BEST_ALONE, INITIAL, count_needed_silos, name_gain
from umbel.core.round_record import RoundRecord
from umbel.job import FederatedJob
from umbel.rounds.events import EvaluationArrived
from umbel.rounds.view import View

NO_COMPARISON = "NoComparison"  # the kind of the warning
NOT_EVALUATED = "the last model has no published evaluation"
REPORT_AT_THE_END = "a script has to report after its last exchange, also after a closing round"
MAY_FOLLOW = "a test set that the script reports after a closing round may still give one"
NO_VALUE = "the metric has no published value for the last model"
NO_DIRECTION = "spec.metrics does not say which values of the metric are better"
SOURCES = {
    ALONE: "a shared trial that fits (`umbel agent try --train --share`)",
    BEST_ALONE: "a shared trial that fits (`umbel agent try --train --share`)",
    INITIAL: "the initial model",
}


class GainKeeper:
    """The gains of the newest evaluation.

    Args:
        saved: The coordinator's state from an earlier process.
        simulated: Whether the job is a simulation. One user then has all the silos' data, so the gains stay exact, as
            they do with results by silo.
        round_value: Rounds a number for publication.
    """

    def __init__(
        self,
        job: FederatedJob,
        saved: Mapping[str, Any],
        *,
        simulated: bool = False,
        round_value: Callable[[float], float] = float,
    ) -> None:
        spec = job.spec
        self._round_value = round_value
        self._baselines = tuple(dict.fromkeys(spec.results.compare_with or ()))
        self._by_silo = spec.results.by_silo
        self._test_silos = spec.test_silos
        self._not_evaluated = f"{NOT_EVALUATED}; {REPORT_AT_THE_END}" if spec.app.script else NOT_EVALUATED
        self._has_script = bool(spec.app.script)
        self._needed = count_needed_silos(spec.privacy.min_cohort, by_silo=self._by_silo)
        self._ranges = {metric.name: metric.range for metric in spec.metrics}
        self._directions = {metric.name: metric.direction for metric in spec.metrics}
        state = saved.get("gains", {})
        self._round: int = state.get("round", 0)
        self._gains: list[Gain] = state.get("gains", [])
        # Only with results by silo: the initial model's table, and each silo's baselines in the open evaluation.
        self._initial_table: dict[str, Any] = state.get("initial", {})
        self._sent_baselines: dict[str, Mapping[str, float]] = {}
        self._blur: Blur | None = None
        if self._baselines and not (simulated or self._by_silo or spec.privacy.secure_aggregation):
            self._blur = Blur(bytes.fromhex(state["secret"])) if "secret" in state else Blur()

    def state(self) -> dict[str, Any]:
        state = {"round": self._round, "gains": self._gains, "initial": self._initial_table}
        if self._blur is not None:
            state["secret"] = self._blur.secret.hex()
        return {"gains": state} if self._baselines else {}

    def add_evaluation(self, event: EvaluationArrived, sums: Reducer) -> None:
        """Adds an evaluation that has come without masks."""
        if not self._baselines or event.silo in self._test_silos:
            return
        baselines = dict(event.baselines)
        if self._by_silo:  # only the finished table says which values are withheld
            self._sent_baselines[event.silo] = baselines
        else:
            draw_factor = partial(self._blur.draw_factor, event.round, event.silo) if self._blur else None
            add_gains(sums.gains, compute_gains(event.metrics, baselines, self._ranges, self._directions, draw_factor))

    def close_evaluation(self, record: RoundRecord, sums: Reducer, kept: Collection[str] = ()) -> None:
        """Takes the gains from the sums, or from the record's table by silo, which gets the baselines too.

        Args:
            kept: The metrics that keep their values, and so their gains, from the round before.
        """
        if not self._baselines:
            return
        if record.is_initial:
            self._initial_table = record.by_silo
            return
        rows = {silo: row for silo, row in record.by_silo.items() if silo not in self._test_silos}
        for silo, row in rows.items():
            baselines = self._collect_baselines(silo, row)
            differences = compute_gains(row["metrics"], baselines, self._ranges, self._directions)
            # Unlike the value that the silo has sent, this one is clipped, as the table's other values are.
            row["baselines"] = {name: self._clip(name, baselines[name]) for name in sorted(differences)}
            add_gains(sums.gains, differences)
        published = {*record.evaluate, *(metric for row in rows.values() for metric in row["metrics"])}
        if published or kept:
            earlier = {(gain["baseline"], gain["metric"]): gain for gain in self._gains if gain["metric"] in kept}
            gains = self._summarize(sums.gains, {*published, *kept}, sums.members)
            self._round = record.round
            self._gains = [earlier.get((gain["baseline"], gain["metric"]), gain) for gain in gains]

    def _clip(self, name: str, value: float) -> float:
        low, high = self._ranges[name.partition(":")[2]]
        return min(max(value, low), high)

    def _collect_baselines(self, silo: str, row: Mapping[str, Any]) -> dict[str, float]:
        """Returns what a silo has sent, without the values that the initial model's own table has withheld."""
        initial_metrics = self._initial_table.get(silo, {}).get("metrics", ())
        shown = {ALONE: row["metrics"], BEST_ALONE: row["metrics"], INITIAL: initial_metrics}
        allowed = {name_gain(baseline, metric) for baseline in self._baselines for metric in shown[baseline]}
        return {name: value for name, value in self._sent_baselines.pop(silo, {}).items() if name in allowed}

    def _summarize(self, totals: Mapping[str, GainTotal], published: Collection[str], evaluated: int) -> list[Gain]:
        """Returns the gain for each baseline and metric, or the reason why that gain is missing.

        Args:
            published: The metrics that have passed the privacy thresholds.
            evaluated: The number of training silos that have evaluated the model.
        """
        gains = []
        for baseline in self._baselines:
            by_metric = {metric: totals.get(name_gain(baseline, metric), GainTotal()) for metric in self._directions}
            # If another metric has enough silos, then the baseline is not what is missing.
            has_baseline = any(total.silos >= self._needed for total in by_metric.values())
            value = "a value for both models" if has_baseline else f"a usable value from {SOURCES[baseline]}"
            for metric, total in by_metric.items():
                gain: Gain = {"baseline": baseline, "metric": metric, "silos": 0}
                if metric not in published:
                    gain["reason"] = NO_VALUE if published else self._not_evaluated
                elif baseline == BEST_ALONE and not self._directions[metric]:
                    gain["reason"] = NO_DIRECTION
                elif total.silos < self._needed:
                    have = "1 silo has" if total.silos == 1 else f"{total.silos} silos have"
                    # If each silo that has evaluated has its baseline too, then only the others are missing.
                    what = "evaluated the last model" if total.silos == evaluated else value
                    gain["reason"] = f"{have} {what}, and {self._needed} are needed"
                else:
                    gain |= total.summarize(self._directions[metric])
                    gain |= {key: self._round_value(gain[key]) for key in ("difference", "low", "high")}
                gains.append(gain)
        return gains

    def complete_view(self, view: View) -> View:
        """Adds the gains to the view of a Complete job. If a baseline has none, that is a warning from the first
        evaluation on, so that nobody waits for days in vain."""
        if not self._baselines:
            return view
        gains = self._gains
        if view.phase == job_states.COMPLETE:
            if not gains or self._round != view.round:
                gains = self._summarize({}, (), 0)
            view = replace(view, gains=gains)
        faults = []
        for baseline in self._baselines:
            reasons = [gain.get("reason", "") for gain in gains if gain["baseline"] == baseline]
            if reasons and all(reasons):
                # The reasons that are about one metric come last.
                reason = min(reasons, key=lambda reason: (reason == NO_VALUE, reason == NO_DIRECTION))
                faults.append(f"{baseline} gives no comparison, since {reason}")
        if faults and self._has_script and view.phase not in job_states.ENDED:
            faults.append(MAY_FOLLOW)
        warning = {NO_COMPARISON: f"spec.results.compareWith: {'; '.join(faults)}"} if faults else {}
        return replace(view, warnings={**view.warnings, **warning})
