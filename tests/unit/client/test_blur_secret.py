"""A restarted client blurs its gains by the same factors. Otherwise a server could average the blur away."""

from pathlib import Path
from types import SimpleNamespace

from e2e.study import SILOS, make_manifest

from umbel.aggregation.gains import GainTotal
from umbel.client.privacy.masked_tasks import MaskedTasks
from umbel.job import parse, resolve
from umbel.privacy.terms import JobTerms
from umbel.wire import pki
from umbel.wire import umbel_pb2 as pb


async def start_and_evaluate(state: Path) -> GainTotal:
    """Returns the gain that a newly started client would mask."""
    metrics = [{"name": "accuracy", "better": "Higher"}]
    terms = JobTerms.of(resolve(parse(make_manifest(metrics=metrics, privacy={"secureAggregation": "Everyone"}))))
    credentials = pki.Authority.generate().issue(state / "tls", pki.silo_id(pki.TRUST_DOMAIN, SILOS[0]))
    client = MaskedTasks(state / "privacy.json", SILOS[0], state, credentials, terms=terms)
    client.join("uid")
    task = pb.Task(round=3, strategy=terms.strategy, strategy_parameters=terms.parameters)
    report = pb.Evaluation(num_examples=100, metrics={"accuracy": 0.8}, baselines={"Alone:accuracy": 0.7})
    await client.seal(SimpleNamespace(task=task, model_sha256=b"model"), report, SimpleNamespace())
    return client.silo.pending_metrics[pb.SumContext.EVALUATION_METRICS].reducer.gains["Alone:accuracy"]


async def test_the_secret_in_the_state_folder_decides_the_factor(tmp_path: Path) -> None:
    first = await start_and_evaluate(tmp_path / "silo")
    assert await start_and_evaluate(tmp_path / "silo") == first
    assert await start_and_evaluate(tmp_path / "another") != first
    assert (tmp_path / "silo/blur-secret").stat().st_mode & 0o777 == 0o600
