"""Welcome tells each silo which rules its metrics have to follow."""

import numpy as np
import pytest
from manifests import job_manifest

from umbel.client.protocol import messages as client_messages
from umbel.job import parse, resolve
from umbel.manifest.migration import migrate
from umbel.sdk.metric_rules import MetricRules
from umbel.server import messages
from umbel.tensors.layout import Layout


def receive_rules(silo: str, *, test_silos: str = "", release: str = "0.12") -> MetricRules:
    silos = [{"name": name, "dataset": "d"} for name in "abc"]
    silos += [{"name": name, "dataset": "d", "role": "Evaluate"} for name in test_silos]
    metrics = [{"name": "map"}, {"name": "val_auc"}]
    spec = {"app": {"client": "a:b"}, "metrics": metrics, "results": {"bySilo": True}, "silos": silos}
    job = resolve(migrate(parse(job_manifest("lesions", spec)), release))
    layout = Layout.of({"w": np.zeros(1)})
    welcome = messages.welcome(1, job, "uid", 1, {}, (layout, layout), (), silo=silo).welcome
    return client_messages.job(welcome).metric_rules


@pytest.mark.parametrize(
    ("silo", "test_silos", "pooled_only"),
    [("x", "x", ["val_auc"]), ("a", "x", ["map", "val_auc"]), ("x", "xy", ["map", "val_auc"])],
)
def test_only_a_lone_test_silo_may_send_plain_numbers(silo: str, test_silos: str, pooled_only: list[str]) -> None:
    assert receive_rules(silo, test_silos=test_silos).list_pooled_only(silo) == pooled_only


@pytest.mark.parametrize(("release", "is_exempt"), [("0.11", True), ("0.12", False)])
def test_a_job_of_an_earlier_release_is_exempt_from_new_checks(release: str, is_exempt: bool) -> None:
    assert receive_rules("a", release=release).is_earlier_job == is_exempt
