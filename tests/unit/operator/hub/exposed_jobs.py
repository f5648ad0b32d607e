"""Jobs whose servers are exposed in a given way."""

from typing import Any

from unit.operator.hub.world import federated_job

from umbel.job import FederatedJob, parse, resolve


def job(**expose: Any) -> FederatedJob:
    obj = federated_job(server={"expose": expose})
    obj["metadata"] = {"name": "digits", "namespace": "default"}
    return resolve(parse(obj))
