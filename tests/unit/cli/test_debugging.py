"""A run in which one silo is debugged: rounds that wait for it, from a manifest that a server takes."""

from pathlib import Path

from umbel.job import load, parse, resolve
from umbel.runner import debugging


def test_every_silo_is_in_every_round_and_no_clock_ends_one(tmp_path: Path) -> None:
    rounds = {"updates": 3, "quorum": 3, "timeoutSeconds": 5, "total": 4, "gatherSeconds": 1}
    silos = [{"name": name, "dataset": "d", "config": {"rate": 1}} for name in "abcde"]
    spec = {"app": {"client": "a:b"}, "silos": silos, "rounds": rounds, "evaluation": {"timeoutSeconds": 1}}
    whole = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "j"}, "spec": spec}
    job = resolve(parse(whole))
    debugging.write(debugging.without_time_limits(job), tmp_path / "server/job.json")
    read = resolve(load(tmp_path / "server/job.json"))
    week = 7 * 86_400
    assert (read.spec.rounds.updates, read.spec.rounds.total, read.spec.rounds.quorum) == (5, 4, 3)
    assert (read.spec.rounds.timeout_seconds, read.spec.evaluation.timeout_seconds) == (week, week)
    assert read.spec.rounds.gather_seconds == 86_400
    assert read.spec.active_deadline_seconds > 100 * week
    assert read.spec.silos == job.spec.silos
