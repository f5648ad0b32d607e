"""The certificates that devices need: their pool's without a hub, and the server's with a public name."""

import subprocess
from pathlib import Path

import pytest
from cryptography import x509

from umbel.cli.main import run
from umbel.wire import pki
from umbel_operator.hub.ca.public_name import public_names


@pytest.mark.system
def test_a_pool_is_created_without_a_hub(tmp_path: Path) -> None:
    pki.Authority.create(tmp_path)
    made = tmp_path / "phones"
    assert run(["pool", "create", "phones", "-o", str(made), "--ca", str(tmp_path), "--trust-domain", "a.org"]) == 0
    assert pki.names_in((made / "tls.crt").read_bytes(), x509.UniformResourceIdentifier) == [
        "spiffe://a.org/pool/phones"
    ]
    subprocess.run(
        ["openssl", "verify", "-purpose", "sslclient", "-CAfile", tmp_path / "ca.crt", made / "tls.crt"], check=True
    )


@pytest.mark.parametrize(
    ("option", "words"), [("--ca", "with ca.crt and an unencrypted ca.key"), ("--trust-domain", "requires --ca")]
)
def test_bad_options(tmp_path: Path, capsys: pytest.CaptureFixture[str], option: str, words: str) -> None:
    assert run(["pool", "create", "phones", "-o", str(tmp_path / "phones"), option, str(tmp_path)]) == 2
    assert words in capsys.readouterr().err


@pytest.mark.parametrize(
    ("host", "transport", "named"),
    [
        ("fl.example.org", "http", True),
        ("fl.example.org", "grpc", False),
        ("join.umbel.internal", "http", False),
        ("other.default.umbel.internal", "http", False),
        ("203.0.113.7", "http", False),
        (None, "http", False),
    ],
)
def test_only_a_public_host_gets_into_the_certificate(host: str | None, transport: str, named: bool) -> None:
    job = {"spec": {"server": {"transports": [transport], "expose": {"host": host}}}}
    assert public_names(job) == ([host] if named else [])
