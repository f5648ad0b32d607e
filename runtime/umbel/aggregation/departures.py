"""The ways in which a round can depart from its algorithm's paper.

A round's record counts them under ``departures``, and the console and the server's log explain each kind once.
"""

from collections.abc import Iterable, Iterator

STEP_CAP = "stepCap"  # counts updates
LOSS_CAP = "lossCap"  # counts updates
RESCALE_CAP = "rescaleCap"  # counts updates
SITE_WEIGHT = "siteWeight"  # counts updates
BUFFER_CLIP = "bufferClip"  # counts values
ROUNDING = "rounding"  # 1 for a round that it affects

EXPLANATIONS = {
    STEP_CAP: (
        "FedNova capped the factor of an update with very few steps, which biases the model toward the other silos; "
        "remove spec.strategy.parameters.cap, or make the silos' step counts more similar"
    ),
    LOSS_CAP: (
        "q-FedAvg capped a loss far above the previous round's mean (1 in round 1), so that silo got less weight "
        "than in the paper"
    ),
    RESCALE_CAP: "a partial update was scaled up by spec.rounds.rescaleCap, which is less than its missing steps need",
    SITE_WEIGHT: (
        "an update was weighted by its site's setting, not by its number of examples; to decide the weights at the "
        "hub, set spec.strategy.weights"
    ),
    BUFFER_CLIP: "Krum has clipped values of buffers, which it does not score, to the range that the other silos sent",
    ROUNDING: (
        "the weighted updates were so small that rounding may have changed the step by more than 1 %; lower "
        "spec.limits.maxAbs, or q under q-FedAvg"
    ),
}


def explain_once(kinds: Iterable[str], explained: set[str]) -> Iterator[str]:
    """Yields the explanation of each kind that is not in ``explained`` yet, and adds the kind to it."""
    for kind in kinds:
        if kind in EXPLANATIONS and kind not in explained:
            explained.add(kind)
            yield EXPLANATIONS[kind]
