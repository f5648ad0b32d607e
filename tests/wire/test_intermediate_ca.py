"""A company's intermediate CA, made by OpenSSL, as the hub's authority."""

import subprocess
from pathlib import Path

import pytest
from commands import umbel

from umbel.wire import pki
from umbel_operator.hub.ca import rotation

from .cohort import SILOS, gathered
from .deployment import deployed, manifest

pytestmark = pytest.mark.system  # openssl makes the certificates, as in a company

EC = "ec -pkeyopt ec_paramgen_curve:P-384"


def company(folder: Path, key: str = EC, extension: str = "subjectKeyIdentifier=0102030405") -> list[bytes]:
    """Returns the intermediate's key, its certificate, and the root's."""
    signed = f"-newkey {key} -CA root.crt -CAkey root.key -addext {extension}"
    for name, more in (("root", f"-newkey {EC}"), ("team", signed)):
        command = f"openssl req -x509 -nodes -subj /CN={name} -keyout {name}.key -out {name}.crt {more}"
        subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)
    return [(folder / name).read_bytes() for name in ("team.key", "team.crt", "root.crt")]


@pytest.mark.parametrize(("over", "key"), [("grpcs", "rsa:2048"), ("https", EC)])
async def test_a_round_is_trained_under_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, over: str, key: str
) -> None:
    keys = rotation.from_backup(b"".join(company(tmp_path, key)))
    monkeypatch.setattr(pki.Authority, "create", lambda _: keys.ca())
    with deployed(tmp_path, manifest(SILOS), over) as server:
        async with gathered(server) as cohort:
            await cohort.settle(SILOS)


def test_rotation_and_backup_keep_the_chain(tmp_path: Path) -> None:
    key, team, root = company(tmp_path)
    keys = rotation.started(rotation.new_keys(), 0.0, 0.0, rotation.from_backup(root + key + team))
    while following := rotation.next_phase(keys, 1.0):
        assert team + root in keys.bundle
        keys = following
    assert keys.bundle == rotation.from_backup(rotation.backup_of(keys)).bundle == team + root


@pytest.mark.parametrize(
    ("extension", "parts", "told"),
    [
        ("keyUsage=keyCertSign", 2, "the certificate of CN=root is missing"),
        ("keyUsage=digitalSignature", 3, "CN=team may not sign certificates"),
        ("extendedKeyUsage=serverAuth", 3, "needs both serverAuth and clientAuth"),
    ],
)
def test_one_that_tls_would_refuse_is_not_taken(tmp_path: Path, extension: str, parts: int, told: str) -> None:
    (tmp_path / "ca.pem").write_bytes(b"".join(company(tmp_path, EC, extension)[:parts]))
    assert told in umbel("hub", "ca", "restore", tmp_path / "ca.pem", "--kubeconfig", tmp_path / "none", fails=True)
