"""The kubeconfig for the hub: which copy is used, and where a renewed one is stored."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from unit.operator.agent.hub_tokens import token, write

from umbel_operator.agent.join import credentials
from umbel_operator.agent.join.credentials import HubCredentials
from umbel_operator.kube.kubeconfig import Access, AccessError, kubeconfig

NOW = 1_800_000_000


@pytest.fixture
def given(tmp_path: Path) -> Path:
    path = tmp_path / "given" / "hub.kubeconfig"
    path.parent.mkdir()
    write(path, token(NOW))
    return path


@pytest.fixture
def held(given: Path) -> Iterator[HubCredentials]:
    found = HubCredentials(given)
    yield found
    found.close()


def test_a_token_is_renewed_after_half_of_its_life() -> None:
    assert credentials.life(token(NOW)) == (NOW, NOW + 86_400)
    assert credentials.renew_at(token(NOW)) == NOW + 43_200


@pytest.mark.parametrize("text", [None, "", "opaque", "a.b.c", "e30.e30.x", "a.W10.c", f"a.{'W1tb' * 50_000}.c"])
def test_another_kind_of_token_is_not_renewed(text: str | None) -> None:
    assert credentials.renew_at(text) is None


def test_a_kubeconfig_survives_a_round_trip(given: Path) -> None:
    found = kubeconfig(given)
    assert found == Access(
        "https://hub.example.org:6443", "PEM\n", token(NOW), namespace="umbel-silo-a", server_name="hub"
    )


def test_a_renewed_token_goes_into_the_file(given: Path, held: HubCredentials) -> None:
    before = held.stamp()
    held.renewed(token(NOW + 1000))
    assert kubeconfig(given).token == token(NOW + 1000)
    assert given.stat().st_mode & 0o777 == 0o600
    assert held.read().token == token(NOW + 1000)
    assert held.stamp() != before


def test_a_renewed_token_changes_nothing_else_in_the_file(given: Path, held: HubCredentials) -> None:
    config = yaml.safe_load(given.read_text())
    config["users"].insert(0, {"name": "admin", "user": {"exec": {"command": "login"}}})
    config["contexts"].append({"name": "other", "context": {"cluster": "hub", "user": "admin"}})
    text = f"# mine\n{yaml.safe_dump(config)}extensions: [{{name: 007}}]\n"
    given.write_text(text)
    kept = held.renewed(token(NOW + 1000))
    assert given.read_text() == text.replace(token(NOW), token(NOW + 1000))
    assert "admin" not in kept, "it may be stored elsewhere"


def test_a_renewed_kubeconfig_keeps_its_proxy_and_not_that_of_the_environment(
    given: Path, held: HubCredentials, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("https_proxy", "http://usual.example.org:3128")
    held.renewed(token(NOW + 1000))
    assert "proxy-url" not in given.read_text()
    config = yaml.safe_load(given.read_text())
    config["clusters"][0]["cluster"]["proxy-url"] = "http://own.example.org:3128"
    given.write_text(yaml.safe_dump(config))
    held.renewed(token(NOW + 2000))
    assert kubeconfig(given).proxy == "http://own.example.org:3128"


def test_a_link_to_the_kubeconfig_stays(given: Path, tmp_path: Path) -> None:
    link = tmp_path / "link"
    link.symlink_to(given)
    HubCredentials(link).renewed(token(NOW + 1000))
    assert link.is_symlink()
    assert kubeconfig(given).token == token(NOW + 1000)


def test_a_renewed_token_goes_into_a_copy_if_the_file_cannot_be_written(
    given: Path, held: HubCredentials, monkeypatch: pytest.MonkeyPatch
) -> None:
    writing = credentials.write_private

    def read_only(path: Path, data: bytes) -> None:
        if path == given:
            raise OSError(30, "Read-only file system")
        writing(path, data)

    monkeypatch.setattr(credentials, "write_private", read_only)
    text = held.renewed(token(NOW + 1000))
    assert kubeconfig(given).token == token(NOW)
    assert held.read().token == token(NOW + 1000)
    assert token(NOW + 1000) in text


def test_the_token_that_expires_later_is_used(given: Path, held: HubCredentials, tmp_path: Path) -> None:
    kept = tmp_path / "kept"
    write(kept, token(NOW + 1000))
    held.adopt(kept.read_text())
    assert held.read().token == token(NOW + 1000)
    write(given, token(NOW + 2000))  # added again
    assert held.read().token == token(NOW + 2000)


def test_the_copy_is_used_while_the_file_cannot_be_read(given: Path, held: HubCredentials) -> None:
    held.adopt(given.read_text())
    given.unlink()
    assert held.read().token == token(NOW)


@pytest.mark.parametrize(
    ("owner", "reaching"),
    [
        ("user", {"exec": {"apiVersion": "v1", "command": "touch", "args": ["{mark}"]}}),
        ("user", {"auth-provider": {"name": "x", "config": {"cmd-path": "touch", "cmd-args": "{mark}"}}}),
        ("user", {"tokenFile": "{secret}"}),
        ("user", {"client-certificate": "{secret}"}),
        ("user", {"client-key": "{secret}"}),
        ("cluster", {"certificate-authority": "{secret}"}),
    ],
)
def test_the_hubs_kubeconfig_may_not_run_programs_or_read_files(
    given: Path, held: HubCredentials, tmp_path: Path, owner: str, reaching: dict[str, Any]
) -> None:
    mark, secret = tmp_path / "ran", tmp_path / "secret"
    secret.write_text("of the silo")
    config = yaml.safe_load(given.read_text())
    own = yaml.safe_load(yaml.safe_dump(reaching).replace("{mark}", str(mark)).replace("{secret}", str(secret)))
    config[f"{owner}s"][0][owner].update(own)
    for take in (given.write_text, held.adopt):
        take(yaml.safe_dump(config))
        with pytest.raises(AccessError, match=f"{next(iter(reaching))}: the hub's kubeconfig must not run programs"):
            held.read()
    assert not mark.exists()
