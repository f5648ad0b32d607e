"""A server with secure aggregation refuses a client that would scale its update by another rule."""

import pytest
from unit.operator.hub.world import federated_job

from umbel.common.contracts.protocol_features import CARRIES, CENSUS
from umbel.job import parse, resolve
from umbel.secure_aggregation.server_side import SecureServer


@pytest.mark.parametrize(
    ("feature", "refusal"),
    [("scaling:AsIs,convex", None), ("scaling:AsIs", "SCALING"), ("", "SCALING")],
)
def test_fednovas_default_step(feature: str, refusal: str | None) -> None:
    manifest = federated_job(strategy={"name": "FedNova"}, privacy={"secureAggregation": "Quorum"})
    server = SecureServer(resolve(parse(manifest)))
    assert server.refusal([CARRIES, CENSUS, feature]) == refusal


def test_a_client_that_names_no_rule_is_refused_even_if_the_job_sets_one() -> None:
    manifest = federated_job(rounds={"partialUpdates": "Rescale"}, privacy={"secureAggregation": "Quorum"})
    server = SecureServer(resolve(parse(manifest)))
    assert server.refusal([CARRIES, CENSUS]) == "SCALING"
    assert server.refusal([CARRIES, CENSUS, "scaling:Rescale"]) is None
