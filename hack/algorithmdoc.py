#!/usr/bin/env python3
"""Writes docs/reference/algorithms.md from the tables that a manifest is checked against.

.venv/bin/python hack/algorithmdoc.py          # prints it
.venv/bin/python hack/algorithmdoc.py --write  # replaces docs/reference/algorithms.md
"""

import sys
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from types import SimpleNamespace

from jobdoc import item

from umbel.manifest import strategies
from umbel.manifest.checks import compatibility, privacy_conflicts
from umbel.manifest.checks.compatibility import CONFLICTS, Setting, equals
from umbel.manifest.traits import Trait

TARGET = Path(__file__).resolve().parents[1] / "docs/reference/algorithms.md"
COLUMNS = {
    "Synchronous": compatibility.SYNCHRONOUS,
    "Buffered": equals("rounds.mode", "Buffered"),
    "Int8": equals("compression.updates", "Int8"),
    "Int4": equals("compression.updates", "Int4"),
    "TopK": compatibility.TOPK,
    "private parameters": compatibility.PRIVATE_PARAMETERS,
    "custom weights": compatibility.WEIGHTS,
    "device pool": compatibility.POOL,
    "spool": compatibility.SPOOL,
    "no individual release": compatibility.SUMS_ONLY,
}
# The settings that hold in a job with each kind of protection.
PROTECTIONS = {
    "secure aggregation: `Quorum`": (privacy_conflicts.MASKS,),
    "secure aggregation: `Everyone`": (privacy_conflicts.MASKS, privacy_conflicts.EVERYONE),
    "differential privacy: `Example`": (privacy_conflicts.NOISE,),
    "differential privacy: `Member`": (privacy_conflicts.NOISE, privacy_conflicts.MEMBER),
}

PAGE = """\
# Algorithms

This page lists the built-in strategies and the settings that each one supports. A *strategy* is the rule by which the
server turns the silos' updates into the next model. Set it with `spec.strategy.name`.
[Choosing](../train/choosing.md#which-strategy) says which one to use, and
[The FederatedJob](job.md#built-in-strategies) lists their parameters. `hack/algorithmdoc.py` generates this page from
the code.

## Built-in strategies

{strategies}

Some published algorithms have no name of their own here, because they are FedAvg with certain settings:

{recipes}

## Compatibility

Umbel refuses a combination that cannot work before round 1, and Kubernetes refuses it when you apply the manifest. In
this table, "simulation" means that only `umbel simulate` accepts the combination.

{matrix}

The columns stand for these settings:

{columns}

TrimmedMean accepts TopK only if its rounds are too small to trim anything, which makes it a plain mean. With real
silos, FedAsync also needs `rounds.updates: 1`. Some strategies [fix further settings](job.md#built-in-strategies), such
as equal weights.

## With secure aggregation or differential privacy

The first two columns are the levels of [`privacy.secureAggregation`](../privacy/secure-aggregation.md). The last two
are values of `unit` in [`privacy.differentialPrivacy`](../privacy/differential-privacy.md).

{protected}

These privacy settings also restrict other fields of `spec`:

{restrictions}

## Departures from the papers

Two strategies step in their paper's direction, but by default not by its length, which can ruin a neural network:

- **FedNova** makes the updates' coefficients sum to 1. With a `cap`, such as 100, it takes the paper's τ_eff, and
  multiplies no update by more than that.
- **q-FedAvg** takes the mean of the updates, weighted by loss^q, and shortens it if few silos have most of the weight.
  With a `clientLearningRate` it takes the paper's step, which suits a single local step.

In a few other cases Umbel deviates from the published algorithm. Each round's record in `history.jsonl` counts them
under `departures`. The terminal and the server's log explain each kind once.

| kind | what is counted | when |
|---|---|---|
| `stepCap` | updates | FedNova would multiply an update with very few steps by more than `cap`. |
| `lossCap` | updates | Under q-FedAvg, a loss exceeds 16 times the previous round's mean. In round 1, that mean is taken to be 1. For q above 4, the factor is 2^(16/q) instead of 16. |
| `rescaleCap` | updates | A partial update would need a larger factor than `rounds.rescaleCap`. |
| `siteWeight` | updates | A silo's site has [chosen its weight](../train/weights.md). |
| `bufferClip` | values | Krum or MultiKrum has selected a buffer value that is among the `faulty` largest or smallest. |
| `rounding` | the round, once | The weighted updates are so small that rounding them for the exact sum may change them by more than 1 %. |

With secure aggregation, the server cannot count the three caps. With differential privacy, it publishes no counts.

If no update has changed the model in any round, the job is still Complete, and its message says so.
"""  # noqa: E501

# Explains `privacy_conflicts.EXCLUSIONS`. `_restrictions` checks that no field is missing.
RESTRICTIONS = """\
| with | restriction | reason |
|---|---|---|
| secure aggregation | `rounds.mode` must be `Synchronous`. | The masks that hide the updates belong to one round. |
| | `compression.updates` is not available. | Masked values cannot be compressed. |
| | `compression.model` must not be `Int4`. | Each silo verifies the whole model. |
| | `silos` must list {fewest} to {most} silos. | Each silo agrees on a mask with every other one. |
| | `siloSelector` is not available. | Every silo approves its peers. |
| | `server.spool` is not available. | The sum is unmasked in memory. |
| | `pool` is not available. | The devices of a pool share one key. |
| | `rounds.quorum` and `rounds.updates` must be at least {fewest}, and more than half of the silos. | A sum needs that many updates. |
| the level `Everyone`, in addition | `rounds.quorum` and `rounds.updates` must equal the number of silos. | Every sum needs every silo. |
| | `rounds.partialUpdates` must not allow partial updates. | A server could cut short the work of all silos but one. |
| | `strategy.weights` is not available. | A large weight magnifies one update. |
| differential privacy | `rounds.stopWhen.metric` and `model.keep.metric` must have `min` and `max` in `spec.metrics`. | No other metric is published. |
| | `continueFrom` is not available. | The budget is planned for one job. |
| | `results.bySilo` is not available. | The budget covers only pooled results. |
| `unit: Example` or `Person`, in addition | In `metrics`, a range of accuracy, precision, recall or auc must be 0 to 1. | They are shares of counts. |
| `unit: Member`, in addition | `strategy.weights` is not available, and `strategy.weighting` must be `Uniform`. | All updates must have the same weight. |
| | `privacy.secureAggregation` is not available. | The server has to clip each update. |
| `maxParticipations`, in addition | It needs `pool`, `Synchronous` rounds, and `Member` as `privacy.differentialPrivacy.unit`. | Devices take turns, and each is in a sum at most once. |"""  # noqa: E501


def _strategy(name: str, rule: strategies.Profile) -> str:
    traits = "".join(f" It {trait.value}." for trait in Trait if trait in rule.traits)
    return item(f"**{name}**: {rule.summary}{traits}")


def _cell(name: str, setting: Setting) -> str:
    found = [it for it in CONFLICTS if name in it.strategies and it.setting.title == setting.title]
    if not found:
        return "yes"
    return "**no**" if any(it.simulated for it in found) else "simulation"


def _draw_table(columns: Iterable[str], cells_by_strategy: Mapping[str, list[str]]) -> Iterator[str]:
    """Yields a table in which strategies with equal cells share a row."""
    titles = ["strategies", *columns]
    yield f"| {' | '.join(titles)} |"
    yield "|---" * len(titles) + "|"
    names_by_row: dict[str, list[str]] = {}
    for name, cells in cells_by_strategy.items():
        names_by_row.setdefault(" | ".join(cells), []).append(name)
    for row, names in names_by_row.items():
        yield f"| {', '.join(names)} | {row} |"


def _matrix() -> Iterator[str]:
    cells = {name: [_cell(name, setting) for setting in COLUMNS.values()] for name in strategies.STRATEGIES}
    return _draw_table(COLUMNS, cells)


def _protected() -> Iterator[str]:
    cells = {}
    for name in strategies.STRATEGIES:
        spec = SimpleNamespace(strategy=SimpleNamespace(name=name))
        against = [
            it.protection
            for it in privacy_conflicts.EXCLUSIONS
            if it.field == "strategy.name" and it.setting.holds(spec)
        ]
        cells[name] = ["**no**" if any(it in against for it in held) else "yes" for held in PROTECTIONS.values()]
    return _draw_table(PROTECTIONS, cells)


def _restrictions() -> str:
    """Returns the table of what each privacy setting rules out, apart from strategies."""
    fields = {exclusion.field for exclusion in privacy_conflicts.EXCLUSIONS} - {"strategy.name"}
    if missing := sorted(field for field in fields if f"`{field}`" not in RESTRICTIONS):
        raise SystemExit(f"RESTRICTIONS in hack/algorithmdoc.py does not explain {', '.join(missing)}; add a row")
    return RESTRICTIONS.format(fewest=strategies.LEAST_THRESHOLD, most=privacy_conflicts.MOST_MASKED)


def page() -> str:
    parts = {
        "strategies": [_strategy(name, rule) for name, rule in strategies.STRATEGIES.items()],
        "recipes": [item(f"**{name}**: {recipe}.") for name, recipe in strategies.RECIPES.items()],
        "matrix": list(_matrix()),
        "columns": [item(f"{title}: `{setting.title}`") for title, setting in COLUMNS.items()],
        "protected": list(_protected()),
        "restrictions": [_restrictions()],
    }
    return PAGE.format_map({name: "\n".join(lines) for name, lines in parts.items()})


if __name__ == "__main__":
    if sys.argv[1:] == ["--write"]:
        TARGET.write_text(page(), "utf-8")
    else:
        print(page(), end="")
