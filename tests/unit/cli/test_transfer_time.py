"""Estimates of a round's transfer times over a silo's link."""

import click
import pytest

from umbel import job as manifest
from umbel.job import FederatedJob
from umbel.runner.planning.estimate import ModelSize, estimate
from umbel.runner.planning.transfer_time import link_speed
from umbel.tensors.layout import Layout

MB = 1_000_000
MODEL = ModelSize(Layout.build([("w", "float32", (175 * MB // 4,), False)]))


def job(timeout: int, codec: str = "None") -> FederatedJob:
    """Its server has room for two uploads at a time."""
    silos = [{"name": f"silo-{n}", "dataset": "none"} for n in range(10)]
    spec = {"app": {"client": "a:b"}, "silos": silos, "rounds": {"total": 1, "timeoutSeconds": timeout}}
    spec["server"] = {"uploadMemory": "64Mi"}
    spec["compression"] = {"updates": codec, "model": codec}
    found = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "x"}, "spec": spec}
    return manifest.resolve(FederatedJob.model_validate(found))


@pytest.mark.parametrize(("written", "rate"), [("10Mbit", 1.25e6), ("0.5 Mbit/s", 62500), ("1gbit", 1.25e8)])
def test_a_rate_is_read_as_people_write_it(written: str, rate: float) -> None:
    assert link_speed(written) == rate


@pytest.mark.parametrize("written", ["10", "10MB", "fast", "0Mbit", "-1Mbit"])
def test_an_invalid_rate_is_refused_with_examples(written: str) -> None:
    with pytest.raises(click.BadParameter, match="use a value like 500kbit, 10Mbit or 1Gbit"):
        link_speed(written)


def test_a_round_without_time_for_its_transfers_is_a_warning_that_names_the_setting() -> None:
    """175 MB at 100 Mbit/s take 14 s; there is room for two of ten at a time."""
    text = "\n".join(estimate(job(60), MODEL, 12.5 * MB))
    assert "warning: spec.rounds.timeoutSeconds: 60 s is not enough" in text
    assert "set it to 84 plus" in text


def test_the_timeout_has_to_hold_the_whole_model_that_int4_sends_first() -> None:
    """At 10 Mbit/s, the 175 MB of round 1 take 140 s, and a later difference takes 19 s."""
    text = "\n".join(estimate(job(130, "Int4"), MODEL, 1.25 * MB))
    assert "warning: spec.rounds.timeoutSeconds: 130 s is not enough" in text
    assert "in round 1 and after a restart: none" in text


@pytest.mark.parametrize(
    ("codec", "link", "is_advised"), [("None", MB, True), ("Int4", MB, False), ("None", 10_000 * MB, False)]
)
def test_compression_is_advised_if_the_links_take_longest(codec: str, link: int, is_advised: bool) -> None:
    assert ("spec.compression shortens" in "\n".join(estimate(job(600, codec), MODEL, link))) == is_advised


def test_with_time_left_it_says_how_much() -> None:
    text = "\n".join(estimate(job(600), MODEL, 12.5 * MB))
    assert "warning" not in text
    assert "516 s of the round are left for training" in text or "8.6 min of the round are left for training" in text
