"""How API servers are reached, with kubeconfigs as kubectl reads them."""

import json
import ssl
import sys
from base64 import b64encode
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from unit.operator.kubeconfig_files import written
from unit.operator.tls_server import PEM, pair, pem, serving

from umbel_operator import kube
from umbel_operator.kube.kubeconfig import Access, AccessError, default_kubeconfig, kubeconfig, pod_account

PROXY = "http://proxy.example.org:3128"


@pytest.fixture(autouse=True)
def _no_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("https_proxy", "HTTPS_PROXY", "http_proxy", "grpc_proxy"):
        monkeypatch.delenv(name, raising=False)


def test_several_files_are_one_kubeconfig(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "sub").mkdir()
    (tmp_path / "sub/token").write_text("of the second\n")
    first = written(tmp_path / "first", context="a")
    second = written(tmp_path / "sub/second", {"tokenFile": "token"}, context="b")
    monkeypatch.setenv("KUBECONFIG", f"{first}:{tmp_path / 'none'}:{second}")
    found = default_kubeconfig()
    assert found == (first, second)
    assert kubeconfig(found).server == "https://a.example.org", "the first file names the current context"
    assert kubeconfig(found, "b").token == "of the second", "a path is beside the file that names it"


def test_a_kubeconfig_that_powershell_has_written_is_read(tmp_path: Path) -> None:
    text = written(tmp_path / "c", {"token": "t"}).read_text()
    (tmp_path / "c").write_text(text, encoding="utf-16")
    assert kubeconfig(tmp_path / "c").token == "t"


def test_a_kubeconfigs_proxy_replaces_that_of_the_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert kubeconfig(written(tmp_path / "c")).proxy is None
    monkeypatch.setenv("HTTPS_PROXY", PROXY)
    assert kubeconfig(tmp_path / "c").proxy == PROXY
    assert kubeconfig(written(tmp_path / "c", **{"proxy-url": "http://another:1"})).proxy == "http://another:1"
    with pytest.raises(AccessError, match="proxy-url: Umbel does not support socks5 proxies"):
        kubeconfig(written(tmp_path / "c", **{"proxy-url": "socks5://a:1"}))


def plugin(status: Any, code: str = "") -> dict[str, Any]:
    said = json.dumps({"apiVersion": "client.authentication.k8s.io/v1", "kind": "ExecCredential", "status": status})
    command = ["-c", f"import sys; print({said!r}); {code}"]
    return {"exec": {"apiVersion": "client.authentication.k8s.io/v1", "command": sys.executable, "args": command}}


def test_a_credential_plugin_may_give_a_certificate(tmp_path: Path) -> None:
    status = {"clientCertificateData": "certificate", "clientKeyData": "key"}
    found = kubeconfig(written(tmp_path / "c", plugin(status)))
    assert (found.certificate, found.key, found.token) == ("certificate", "key", None)
    with pytest.raises(AccessError, match="returned neither a token nor a certificate with its key"):
        kubeconfig(written(tmp_path / "c", plugin({})))
    with pytest.raises(AccessError, match=r"the credential plugin .* failed: run: aws sso login"):
        kubeconfig(written(tmp_path / "c", plugin(status, "sys.exit('run: aws sso login')")))


def test_a_plugin_gets_its_environment_and_may_write_much_and_give_both(tmp_path: Path) -> None:
    status = {"token": "t", "clientCertificateData": "certificate", "clientKeyData": "key"}
    user = plugin(status, "import os; sys.stderr.write(os.environ['PROFILE'] * 10**6)")
    user["exec"]["env"] = [{"name": "PROFILE", "value": "x"}, {"name": "EMPTY", "value": ""}]
    found = kubeconfig(written(tmp_path / "c", user))
    assert (found.certificate, found.token) == ("certificate", "t")


def test_a_plugin_that_hangs_or_has_no_command_is_an_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("umbel_operator.kube.credential_plugin.EXEC_SECONDS", 0.1)
    with pytest.raises(AccessError, match="timed out"):
        kubeconfig(written(tmp_path / "c", plugin({}, "import signal; signal.pause()")))
    with pytest.raises(AccessError, match="missing key 'command'"):
        kubeconfig(written(tmp_path / "c", {"exec": {"apiVersion": "v1"}}))


def test_a_plugins_prompt_is_shown_while_it_waits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    terminal = tmp_path / "terminal"
    code = f"print('open this page', file=sys.stderr)\nwhile 'this page' not in open({str(terminal)!r}).read(): pass"
    with terminal.open("w") as stream, monkeypatch.context() as patch:
        patch.setattr(sys, "stderr", stream)
        assert kubeconfig(written(tmp_path / "c", plugin({"token": "t"}, code))).token == "t"
    assert terminal.read_text() == "open this page\n"


@pytest.mark.parametrize(
    "user",
    [
        {"auth-provider": {"name": "oidc", "config": {"id-token": "right"}}},
        {"token": "right", **plugin({"token": "t"})},
    ],
)
def test_the_token_is_the_one_that_kubectl_sends(user: dict[str, Any], tmp_path: Path) -> None:
    assert kubeconfig(written(tmp_path / "c", user)).token == "right"


@pytest.mark.parametrize(
    ("user", "message"),
    [
        ({"auth-provider": {"name": "gcp"}}, "gcp is not supported"),
        ({"auth-provider": {"name": "oidc"}}, "has no id-token"),
        ({"username": "a", "password": "b"}, "password authentication is not supported"),
        ({"token": "t", "as-groups": ["a"]}, "as: is required"),
        ({"token": "t", "as": "a", "as-groups": "admins"}, "must be lists"),
        ({"token": "t", "as": "a\n"}, "line break"),
    ],
)
def test_an_identity_that_cannot_be_followed_is_refused(user: dict[str, Any], message: str, tmp_path: Path) -> None:
    with pytest.raises(AccessError, match=message):
        kubeconfig(written(tmp_path / "c", user))


def test_a_certificate_may_be_in_a_file_beside_the_kubeconfig(tmp_path: Path) -> None:
    path = written(tmp_path / "c", **{"certificate-authority": "ca.crt", "certificate-authority-data": ""})
    with pytest.raises(AccessError, match=r"ca\.crt: no such file"):
        kubeconfig(path)
    (tmp_path / "ca.crt").write_text("PEM")
    assert kubeconfig(path).authorities == "PEM"


def test_broken_yaml_is_reported_in_one_line_without_the_token(tmp_path: Path) -> None:
    (tmp_path / "c").write_text("token: a.b.c: [")
    with pytest.raises(AccessError, match=r"^.*: line 1, column 13: .*$") as caught:
        kubeconfig(tmp_path / "c")
    assert "a.b.c" not in str(caught.value)


def test_a_pod_uses_its_service_account(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "fd00::1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", "443")
    monkeypatch.setenv("HTTPS_PROXY", PROXY)
    for name, text in {"ca.crt": "PEM", "namespace": "umbel-system"}.items():
        (tmp_path / name).write_text(text)
    with pytest.raises(AccessError, match="no service account: not in a pod, or without a token"):
        pod_account(tmp_path)
    (tmp_path / "token").write_text("a.b.c\n")
    assert pod_account(tmp_path) == Access("https://[fd00::1]:443", "PEM", "a.b.c", namespace="umbel-system")


# ---- with a server


async def who(request: web.Request) -> web.Response:
    """Returns the caller's identity."""
    shown = request.transport.get_extra_info("peercert") if request.transport else None
    (name,) = shown["subject"][0] if shown else (("", "nobody"),)
    return web.json_response({"metadata": {"name": name[1]}})


async def test_an_old_authority_another_name_and_a_plugins_certificate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Python 3.13's default context refuses such an authority."""
    usual = ssl.create_default_context

    def strict(*args: Any, **more: Any) -> ssl.SSLContext:
        context = usual(*args, **more)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    key, authority = pair("old authority")
    certificate, own = pem(*pair("alice", authority, key))
    user = plugin({"clientCertificateData": certificate, "clientKeyData": own})
    trusted = b64encode(authority.public_bytes(PEM)).decode()
    async with serving(tmp_path, "api.internal", authority, key, who) as url:
        monkeypatch.setattr(ssl, "create_default_context", strict)
        more = {"server": url, "certificate-authority-data": trusted, "tls-server-name": "api.internal"}
        api = kube.Kube.from_kubeconfig(written(tmp_path / "c", user, **more))
        try:
            assert await api.get(kube.SILO, "any") == {"metadata": {"name": "alice"}}
        finally:
            await api.close()


async def test_a_certificate_that_has_expired_is_asked_for_again(tmp_path: Path) -> None:
    key, authority = pair("authority")
    given = tmp_path / "given"

    def give(name: str) -> None:
        certificate, own = pem(*pair(name, authority, key))
        given.write_text(json.dumps({"status": {"clientCertificateData": certificate, "clientKeyData": own}}))

    async def answer(request: web.Request) -> web.StreamResponse:
        found = await who(request)
        if b"expired" in found.body:
            give("alice")
            return web.json_response({}, status=401)
        return found

    give("expired")
    user = {"exec": {"apiVersion": "client.authentication.k8s.io/v1", "command": "cat", "args": [str(given)]}}
    trusted = b64encode(authority.public_bytes(PEM)).decode()
    async with serving(tmp_path, "localhost", authority, key, answer) as url:
        more = {"server": url, "certificate-authority-data": trusted, "tls-server-name": "localhost"}
        api = kube.Kube.from_kubeconfig(written(tmp_path / "c", user, **more))
        try:
            assert await api.get(kube.SILO, "any") == {"metadata": {"name": "alice"}}
        finally:
            await api.close()


async def test_a_renewed_token_keeps_the_connections() -> None:
    first = Access("https://a", token="one", certificate="c")
    assert first.without_token == Access("https://a", token="two", certificate="c").without_token
    assert first.without_token != Access("https://a", token="one", certificate="d").without_token
