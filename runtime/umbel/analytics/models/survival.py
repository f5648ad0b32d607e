"""The server's side of `survival`: Kaplan-Meier curves, the log-rank test and the Cox model."""

from collections.abc import Collection, Mapping
from functools import partial
from typing import Any

import numpy as np
from scipy.special import chdtrc

from umbel.analytics.grid import round_step, snapped
from umbel.analytics.models.conditioning import first_iterate
from umbel.analytics.models.curves import EVENT, TimeGrid, at_risk_of
from umbel.analytics.models.design import Design
from umbel.analytics.models.newton import Iterate, inverse, maximize_likelihood
from umbel.analytics.models.survey import FittedModel, Parameters
from umbel.analytics.models.survival_questions import MAX_INTERVALS, MAX_PAGES
from umbel.analytics.models.terms import summarize_estimates
from umbel.analytics.rows import Floats
from umbel.analytics.suppression import Counts
from umbel.manifest.fields.analysis import Analysis, Survival
from umbel.sdk.questions import ProgramError, Silos

INTERVALS_IN_MEAN = 20
CROWDED = 0.1  # a share of the events in one interval


def count_by_time(
    silos: Silos, index: int, step: Survival, sums: Mapping[str, Any], min_count: int
) -> tuple[TimeGrid, Counts]:
    """Returns the time grid, and the row counts by group, status (censored or event) and time.

    Args:
        sums: The summed answers to ``survival_rows``.
    """
    if step.resolution:
        return _count_at_resolution(silos, index, step.resolution, step.interval or step.resolution)
    interval, counts = _count_in_intervals(silos, index, step, sums["time"] / sums["rows"], min_count)
    return TimeGrid(interval), counts


def about_curves(analysis: Analysis, step: Survival, grid: TimeGrid, counts: Counts, min_count: int) -> dict[str, Any]:
    return {
        "time": step.time,
        "event": step.event,
        "by": step.by,
        "interval": grid.time(grid.stride),
        "resolution": grid.unit,
        "exact": grid.exact,
        "eventLevel": (analysis.columns[step.event].categories or (0, 1))[1],
        "crowded": not grid.exact and _is_crowded(counts, 2 * CROWDED, min_count),
    }


def _count_at_resolution(silos: Silos, index: int, resolution: float, interval: float) -> tuple[TimeGrid, Counts]:
    """Returns the counts at each multiple of ``resolution``, which the silos send in pages."""
    pages = []
    for page in range(MAX_PAGES):
        sums = silos.sum("survival_counts", step=index, interval=resolution, page=page)
        pages.append(sums["counts"][..., :-1])
        if not sums["counts"][..., -1].any():
            grid = TimeGrid(resolution, round(interval / resolution), exact=not sums["rounded"])
            return grid, np.concatenate([*pages, sums["counts"][..., -1:]], axis=-1)
    raise ProgramError(f"some times are longer than {MAX_PAGES * MAX_INTERVALS * resolution:g}; raise `resolution`")


def _count_in_intervals(silos: Silos, index: int, step: Survival, mean: float, min_count: int) -> tuple[float, Counts]:
    """Returns the interval and its counts. The default gets finer while one interval has many of the events."""

    def ask(interval: float) -> Counts:
        return np.asarray(silos.sum("survival_counts", step=index, interval=interval)["counts"])

    interval = step.interval or round_step(mean / INTERVALS_IN_MEAN or 1)
    # The last moment stands for all later times, so the interval grows until nothing is in it.
    while (counts := ask(interval))[..., -1].any():
        if step.interval:
            fault = f"some times are longer than {MAX_INTERVALS} intervals of {interval:g}"
            raise ProgramError(f"{fault}; raise `interval`, or set `resolution: {interval:g}`")
        interval = snapped(10 * interval, 1)
    best = interval, counts
    while not step.interval and _is_crowded(counts, CROWDED, min_count) and counts[..., 1:].any():
        interval = round_step(interval / 3)
        counts = ask(interval)
        if counts[..., -1].any():
            break
        if _count_event_times(counts) > _count_event_times(best[1]):
            best = interval, counts  # times that are truly tied gain nothing from a finer grid
    return best


def _count_event_times(counts: Counts) -> int:
    return int(np.count_nonzero(counts[:, EVENT].sum(axis=0)))


def _is_crowded(counts: Counts, share: float, min_count: int) -> bool:
    """Whether one interval after time 0 has this share of all events."""
    events = counts[:, EVENT].sum(axis=0)
    return bool(events[1:].max() >= max(min_count, share * events.sum()))


def log_rank(counts: Counts) -> dict[str, Any] | None:
    """Compares each group's events with those that it would have if all groups had one hazard."""
    counts = counts[counts.any(axis=(1, 2))]
    has_events = counts[:, EVENT].any(axis=0)
    at_risk = at_risk_of(counts)[:, has_events]
    events = counts[:, EVENT, has_events]
    total_at_risk = at_risk.sum(axis=0)
    total_events = events.sum(axis=0).astype(np.float64)
    shares = at_risk / total_at_risk
    # At each time, the events are a hypergeometric draw. The first group is left out, since the others determine it.
    factors = total_events * (total_at_risk - total_events) / np.maximum(total_at_risk - 1, 1)
    covariance = (np.diag(shares @ factors) - (shares * factors) @ shares.T)[1:, 1:]
    excess = (events - shares * total_events).sum(axis=1)[1:]
    if not covariance.any():
        return None
    statistic = float(excess @ np.linalg.pinv(covariance, 1e-12) @ excess)
    freedom = int(np.linalg.matrix_rank(covariance, 1e-12 * covariance.max()))
    return {"statistic": statistic, "degreesOfFreedom": freedom, "p": chdtrc(freedom, statistic)}


def check_events(events: int, min_count: int) -> None:
    if events < min_count:
        fault = f"the Cox model has fewer than {min_count} events, which it would reveal"
        raise ProgramError(f"{fault}; use more rows, or remove `formula`")


def fit_cox(
    silos: Silos,
    index: int,
    step: Survival,
    design: Design,
    parameters: Parameters,
    hidden: Collection[str] = (),
    *,
    clustered: bool = False,
    trend: bool = False,
) -> FittedModel:
    """Fits the Cox model. With ``trend``, it also tests each coefficient for proportional hazards."""

    def ask_sums(coefficients: Floats, chosen: Parameters, **further: bool) -> Mapping[str, Any]:
        full = np.zeros(len(chosen.active))
        full[chosen.active] = coefficients
        return silos.sum("cox_derivatives", step=index, coefficients=full, **chosen.payload, **further)

    def ask(coefficients: Floats, chosen: Parameters, **further: bool) -> Iterate:
        return Iterate.of(coefficients, ask_sums(coefficients, chosen, **further), chosen.active)

    first, parameters = first_iterate(
        partial(ask, np.zeros(len(parameters.names))), parameters, intercept=(), within_silos=True
    )
    best = maximize_likelihood(partial(ask, chosen=parameters), first, parameters.names, hidden)
    best = ask(best.coefficients, parameters, clustered=True) if clustered else best
    to_terms = parameters.combinations.T
    estimates = to_terms @ best.coefficients
    # The inverse of the information, or with robust errors the sandwich: inverse · scores · inverse.
    bread = to_terms @ inverse(best.information)
    covariance = bread @ to_terms.T if best.scores is None else bread @ best.scores @ bread.T
    result = {
        "formula": step.formula,
        "references": parameters.references,
        "weights": step.weights,
        "robust": step.has_robust_errors,
        **summarize_estimates(design, parameters, parameters.names, estimates, covariance),
        **({"covariance": (covariance + covariance.T) / 2} if step.covariance else {}),
        "logLikelihood": -best.deviance / 2,
        **({} if step.weights else {"aic": best.deviance + 2 * len(estimates)}),
    }
    if trend:
        sums = ask_sums(best.coefficients, parameters, trend=True)
        result["proportionalHazards"] = _trend_tests(sums, parameters, bread, np.diag(covariance))
    return FittedModel(result, parameters)


def _trend_tests(
    sums: Mapping[str, Any], parameters: Parameters, bread: Floats, variances: Floats
) -> list[dict[str, Any]]:
    """Tests whether the scaled Schoenfeld residuals change with time (Grambsch and Therneau, 1994)."""
    events, total, squares = sums["times"]
    spread = squares - total**2 / events
    if spread <= 1e-12 * squares:  # all events have one time
        return []
    # Σ residual · (time - mean time). The residuals add up to the gradient.
    slopes = bread @ (sums["trend"] - total / events * sums["gradient"])[parameters.active]
    return [
        {"term": name, "statistic": statistic, "degreesOfFreedom": 1, "p": chdtrc(1, statistic)}
        for name, statistic in zip(parameters.names, events * slopes**2 / (variances * spread), strict=True)
    ]
