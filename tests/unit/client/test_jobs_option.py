"""`umbel client --jobs` rejects what it cannot do before it connects."""

from pathlib import Path
from unittest import mock

import pytest

from umbel.cli.main import run
from umbel.wire import pki

MANIFEST = """
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: job}
spec:
  app: {client: "client:app"}
  pool: {name: phones}
  rounds: {total: 3, updates: 100}
  evaluation: {everyRounds: 0}
  privacy:
    minCohort: 100
"""
NOISE = "    differentialPrivacy: {unit: Member, epsilon: 2, delta: 1.0e-6, clip: 0.3, maxParticipations: 1}\n"


@pytest.fixture
def client(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    monkeypatch.chdir(tmp_path)
    authority = pki.Authority.create(tmp_path / "ca")
    authority.issue(tmp_path / "pool", pki.pool_id("example.org", "phones"))
    authority.issue(tmp_path / "silo", pki.silo_id("example.org", "a"))
    (tmp_path / "plain.yaml").write_text(MANIFEST)
    (tmp_path / "private.yaml").write_text(MANIFEST + NOISE)
    return ["client", "--server", "https://127.0.0.1:1", "--client", "not_there:app", "--state", "state"]


@pytest.mark.parametrize(
    ("options", "fault"),
    [
        ("--tls silo --jobs 2", "--jobs is only for the devices of a pool"),
        ("--tls pool --silo a --jobs all", "--jobs is only for the devices of a pool"),
        ("--tls pool --jobs all --privacy private.yaml", "--jobs all cannot be combined with differential privacy"),
        ("--tls pool --jobs 0", "'0' is not a number of jobs"),
        ("--tls pool --jobs 1.5", "'1.5' is not a number of jobs"),
        ("--tls pool --jobs 2 --ranks 2", "--jobs cannot be combined with several ranks"),
        ("--tls pool --jobs 2 --report end.json", "--jobs cannot be combined with --report"),
        ("--tls pool --jobs 2 --data missing", "no module 'not_there'"),
    ],
)
def test_rejected(client, capsys, options, fault):
    assert run([*client, *options.split()]) == 2
    assert fault in capsys.readouterr().err


@pytest.mark.parametrize(("jobs", "manifest", "limit"), [("3", "private.yaml", 3), ("all", "plain.yaml", float("inf"))])
def test_accepted_also_before_the_device_has_data(client, jobs, manifest, limit):
    with mock.patch("umbel.cli.client.run_client", return_value=0) as run_client:
        assert run([*client, "--tls", "pool", "--data", "missing", "--jobs", jobs, "--privacy", manifest]) == 0
    assert run_client.call_args.kwargs["options"].jobs == limit
