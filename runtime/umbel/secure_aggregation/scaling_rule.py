"""Makes sure that the server and the silos scale a masked update by the same rule.

Under secure aggregation each silo scales and rounds its own update. If the server assumed another rule, the sum would
be wrong, and nobody would notice. So each side names its rule among the features of Hello or Welcome.
"""

from collections.abc import Iterable

from umbel.common.contracts.protocol_features import SCALING_PREFIX
from umbel.manifest import strategies
from umbel.privacy.terms import JobTerms

MISMATCH = (
    "the server and this client may scale masked updates differently; use the same manifest for both, and set "
    "spec.rounds.partialUpdates in it"
)


def name_rule(terms: JobTerms) -> str:
    """Returns the feature that names the job's rule, such as "scaling:AsIs"."""
    feature = SCALING_PREFIX + terms.partial_updates
    profile = strategies.STRATEGIES.get(terms.strategy)
    # FedNova and q-FedAvg take their papers' steps only if a parameter asks for that.
    is_convex = profile and profile.papers_step and not terms.parameters.get(profile.papers_step)
    return f"{feature},convex" if is_convex else feature


def agrees(terms: JobTerms, features: Iterable[str]) -> bool:
    """Whether the other side, which has announced these features, names the same rule and no other."""
    return [feature for feature in features if feature.startswith(SCALING_PREFIX)] == [name_rule(terms)]
