#!/usr/bin/env python3
"""Writes docs/algorithms.md from the tables that a manifest is checked against.

.venv/bin/python hack/algorithmdoc.py          # prints it
.venv/bin/python hack/algorithmdoc.py --write  # replaces docs/algorithms.md
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

from jobdoc import item

from umbel.manifest import compatibility, protection, rules
from umbel.manifest.compatibility import CONFLICTS, Setting, equals
from umbel.manifest.traits import Trait

TARGET = Path(__file__).resolve().parents[1] / "docs" / "algorithms.md"
COLUMNS = {
    "Synchronous": compatibility.SYNCHRONOUS,
    "Buffered": equals("rounds.mode", "Buffered"),
    "Int8": equals("compression.updates", "Int8"),
    "TopK": compatibility.TOPK,
    "private parameters": compatibility.PRIVATE_PARAMETERS,
    "own weights": compatibility.WEIGHTS,
    "device pool": compatibility.POOL,
    "sums only": compatibility.SUMS_ONLY,
}
# The settings that hold in a job with each kind of protection.
PROTECTIONS = {
    "masks: `Quorum`": (protection.MASKS,),
    "masks: `Everyone`": (protection.MASKS, protection.EVERYONE),
    "noise: `Example`": (protection.NOISE,),
    "noise: `Member`": (protection.NOISE, protection.MEMBER),
}

PAGE = """\
# Algorithms

`spec.strategy.name` selects the algorithm, under `umbel simulate`, `umbel run` and `kubectl apply` alike.
[The FederatedJob](job.md#built-in-strategies) lists the parameters. This page is made from the code by
`hack/algorithmdoc.py`.

## Built-in strategies

{strategies}

Some published algorithms are settings that you combine with a strategy:

{recipes}

## Departures from the papers

Each round in `history.jsonl` counts under `departures` where Umbel has not followed the paper. The console and the
server's log explain each kind once.

| kind | counts | when |
|---|---|---|
| `stepCap` | updates | FedNova would multiply an update with very few steps by more than `cap`. |
| `lossCap` | updates | Under q-FedAvg a loss exceeds 16 times the previous round's mean, which is 1 in round 1. |
| `rescaleCap` | updates | A partial update would need a larger factor than `rounds.rescaleCap`. |
| `bufferClip` | values | Krum or MultiKrum has selected a buffer value among the `faulty` largest or smallest. |
| `rounding` | 1 | The weighted updates are so small that the exact sum's rounding may exceed 1 % of them. |

Above q = 4, q-FedAvg's cap is 2^(16/q) in place of 16. Under secure aggregation the server cannot count the three caps,
and under differential privacy it releases no counts.

If no update has changed the model in any round, the job is still Complete, and its message says so.

## Compatibility

A combination that cannot work is refused before round 1. "Simulation" means that only `umbel simulate` accepts it.

{matrix}

The columns stand for these settings:

{columns}

TrimmedMean goes with TopK only where its rounds are too small to trim anything, which makes it a plain mean.

## With secure aggregation or differential privacy

Masks are [`privacy.secureAggregation`](secure-aggregation.md). Noise is
[`privacy.differentialPrivacy`](differential-privacy.md), by its `unit`.

{protected}

Each of them also excludes some settings. These are the messages:

{exclusions}

## Refusals

The runtime and the CRD refuse a combination in the same words. Each message is shown for its first strategy.

{refusals}
"""


def _strategy(name: str, rule: rules.Profile) -> str:
    traits = "".join(f" It {trait.value}." for trait in Trait if trait in rule.traits)
    return item(f"**{name}**: {rule.summary}{traits}")


def _cell(name: str, setting: Setting) -> str:
    found = [it for it in CONFLICTS if name in it.strategies and it.setting.title == setting.title]
    if not found:
        return "yes"
    return "**no**" if any(it.simulated for it in found) else "simulation"


def _matrix() -> Iterator[str]:
    yield f"| strategy | {' | '.join(COLUMNS)} |"
    yield "|---" * (len(COLUMNS) + 1) + "|"
    for name in rules.STRATEGIES:
        yield f"| {name} | {' | '.join(_cell(name, setting) for setting in COLUMNS.values())} |"


def _protected() -> Iterator[str]:
    yield f"| strategy | {' | '.join(PROTECTIONS)} |"
    yield "|---" * (len(PROTECTIONS) + 1) + "|"
    for name in rules.STRATEGIES:
        spec = SimpleNamespace(strategy=SimpleNamespace(name=name))
        against = [
            it.protection for it in protection.EXCLUSIONS if it.field == "strategy.name" and it.setting.holds(spec)
        ]
        cells = ("**no**" if any(it in against for it in held) else "yes" for held in PROTECTIONS.values())
        yield f"| {name} | {' | '.join(cells)} |"


def _exclusions() -> Iterator[str]:
    others = [it for it in protection.EXCLUSIONS if it.field != "strategy.name"]
    for title in dict.fromkeys(it.protection.title for it in others):
        yield item(f"`{title}`")
        for it in others:
            if it.protection.title == title:
                yield item(f'"{it.refusal()}"', "  ")


def page() -> str:
    parts = {
        "strategies": [_strategy(name, rule) for name, rule in rules.STRATEGIES.items()],
        "recipes": [item(f"**{name}**: {recipe}.") for name, recipe in rules.RECIPES.items()],
        "matrix": list(_matrix()),
        "columns": [item(f"{title}: `{setting.title}`") for title, setting in COLUMNS.items()],
        "protected": list(_protected()),
        "exclusions": list(_exclusions()),
        "refusals": [item(f'{", ".join(it.strategies)}: "{it.refusal(it.strategies[0])}"') for it in CONFLICTS],
    }
    return PAGE.format_map({name: "\n".join(lines) for name, lines in parts.items()})


if __name__ == "__main__":
    if sys.argv[1:] == ["--write"]:
        TARGET.write_text(page(), "utf-8")
    else:
        print(page(), end="")
