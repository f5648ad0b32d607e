"""Secure aggregation and differential privacy in pods, over two clusters."""

from pathlib import Path

import pytest
from safetensors.numpy import load_file

from .two_clusters import SILOS, Federation, unasked

pytestmark = pytest.mark.cluster


def app(image: str) -> dict[str, object]:
    """Each round adds 1 to each of the 64 weights, so an update has the norm 8."""
    return {"image": image, "client": "troubled:app", "config": {"pause": 0}}


def test_silos_with_pinned_peers_train_under_masks(federation: Federation, troubled: str, tmp_path: Path) -> None:
    spec = {"rounds": {"total": 2, "timeoutSeconds": 300}, "privacy": {"secureAggregation": "Everyone"}}
    pins = {silo: federation.ask_agent(silo, "fingerprint").strip() for silo in SILOS}
    site = {"policy": {**unasked(troubled), "privacy": {"secureAggregation": "Everyone", "peers": pins}}}
    with federation.sites(dict.fromkeys(SILOS, site)), federation.job("masked", app=app(troubled), **spec) as job:
        job.until_complete()
        assert job.status["privacy"] == {"secureAggregation": "Everyone", "peers": "Pinned"}
        assert job.first_round()["members"]["full"] == len(SILOS)
        evaluated = {m["name"]: m["value"] for m in job.status["metrics"] if m["phase"] == "evaluate"}
        assert evaluated["loss"] == 0.333
        federation.umbel("model", "get", "masked", "-o", tmp_path / "model.safetensors")
    assert load_file(tmp_path / "model.safetensors")["body.weight"] == pytest.approx(2)


def test_a_job_with_noise_shows_what_it_has_spent(federation: Federation, troubled: str, tmp_path: Path) -> None:
    noise = {"unit": "Member", "epsilon": 100, "delta": 1e-5, "clip": 1}
    rounds = {"total": 2, "quorum": len(SILOS), "timeoutSeconds": 300}
    spec = {"rounds": rounds, "privacy": {"differentialPrivacy": noise}}
    site = {"datasets": {"digits-3-of-10": {"budget": {"unit": "Member", "epsilon": 101, "delta": 1e-5}}}}
    with federation.sites({"silo-3": site}), federation.job("noised", app=app(troubled), **spec) as job:
        job.until(lambda job: job.accepted("silo-3").get("reason") == "BudgetSpent", "a refusal without a ledger")
        federation.ask_agent("silo-3", "ledger", "--open", "digits-3-of-10", "--spent", "0")
        job.until_complete()
        assert "default/noised" in federation.ask_agent("silo-3", "ledger")
        assert 50 < job.status["privacy"]["epsilon"] < 100, "the budget has room for a third attempt"
        federation.umbel("model", "get", "noised", "-o", tmp_path / "model.safetensors")
    weights = load_file(tmp_path / "model.safetensors")["body.weight"]
    assert weights.mean() == pytest.approx(2 / 8, abs=0.125), "each update was clipped to an eighth"
    assert weights.std() > 0.02
