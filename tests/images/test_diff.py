"""`umbel agent diff` with a real registry: its logins, its certificate, and what it has lost or damaged."""

import base64
import json
import os
import shutil
import ssl
import threading
import time
from collections.abc import AsyncIterator, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import httpx
import pytest
from cluster.registry import PASSWORD, USER, Registry, running
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding
from hand_made_images import Descriptor, Images, digest_of, file, gzipped, layer
from unit.operator.agent.reviewing import ReviewingSilo

from umbel.errors import CliError

pytestmark = pytest.mark.system

BASE = layer(file("opt/lib/torch.py", "a = 1\n"))
CODE = layer(file("app/train.py", "rate = 0.1\n"))
EDITED = layer(file("app/train.py", "rate = 0.2\n"))
LOGIN = base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()


def push(registry: Registry, images: Images, image: Descriptor, authorization: str) -> str:
    """Uploads all parts of the images, and returns the name of this one."""
    trusted = ssl.create_default_context(cafile=registry.folder / "trusted/crt")
    url = f"https://{registry.host}/v2/fl/study"
    with httpx.Client(base_url=url, verify=trusted, headers={"Authorization": authorization}) as client:
        for digest, data in images.blobs.items():
            upload = client.post("blobs/uploads/").raise_for_status().headers["Location"]
            client.put(f"{upload}&digest={digest}", content=data).raise_for_status()
        for digest, data in images.manifests.items():
            media_type = {"Content-Type": json.loads(data)["mediaType"]}
            client.put(f"manifests/{digest}", content=data, headers=media_type).raise_for_status()
    return f"{registry.host}/fl/study@{image['digest']}"


def stored_blob(registry: Registry, archive: bytes) -> Path:
    name = digest_of(gzipped(archive)).removeprefix("sha256:")
    return registry.folder / "blobs/docker/registry/v2/blobs/sha256" / name[:2] / name / "data"


def write_json(path: Path, value: object) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(value))


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The home of an administrator who has no login."""
    for name in ("REGISTRY_AUTH_FILE", "XDG_CONFIG_HOME", "DOCKER_CONFIG"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path / "home/run"))
    return tmp_path / "home"


def trust(registry: Registry, home: Path) -> None:
    folder = home / ".config/containers/certs.d" / registry.host
    folder.mkdir(parents=True)
    shutil.copy(registry.folder / "trusted/crt", folder / "ca.crt")


def log_in_with_podman(registry: Registry, home: Path, login: str = LOGIN) -> None:
    write_json(home / "run/containers/auth.json", {"auths": {f"{registry.host}/fl": {"auth": login}}})


@pytest.fixture
def registry(tmp_path: Path) -> Iterator[Registry]:
    (tmp_path / "registry").mkdir()
    with running(tmp_path / "registry") as started:
        yield started


@pytest.fixture
async def silo(tmp_path: Path, home: Path) -> AsyncIterator[ReviewingSilo]:
    silo = ReviewingSilo(tmp_path)
    async with silo.running():
        yield silo


async def edit_one_line(silo: ReviewingSilo, registry: Registry, authorization: str = f"Basic {LOGIN}") -> list[str]:
    """Has the silo approve one image, and asks it about the next. Returns their names."""
    images = Images()
    descriptors = [images.index(images.image(BASE, code)) for code in (CODE, EDITED)]
    old, new = (push(registry, images, descriptor, authorization) for descriptor in descriptors)
    await silo.answer_and_forget("approve", "earlier", old)
    await silo.ask("study", new)
    return [old, new]


async def test_each_obstacle_has_its_remedy_and_then_the_line_is_shown(
    silo: ReviewingSilo, registry: Registry, home: Path
) -> None:
    old, new = await edit_one_line(silo, registry)
    with pytest.raises(CliError, match=rf"not trusted; put its CA into ~/.config/containers/certs.d/{registry.host}/"):
        await silo.command("diff", "study")
    trust(registry, home)
    with pytest.raises(CliError, match=f"requires a login; run `podman login {registry.host}`"):
        await silo.command("diff", "study")
    log_in_with_podman(registry, home, base64.b64encode(b"ada:wrong").decode())
    with pytest.raises(CliError, match="rejected your login"):
        await silo.command("diff", "study")
    log_in_with_podman(registry, home)

    stored_blob(registry, BASE).unlink()  # the shared layer is not asked for
    lines = (await silo.command("diff", "study")).splitlines()
    assert lines[0].startswith(f"old: {old} (approved by ")
    assert lines[1] == f"new: {new}"
    assert lines[-5:-2] == ["@@ -1 +1 @@", "-rate = 0.1", "+rate = 0.2"]
    assert "Differences: 0 in the settings, and 0" in await silo.command("diff", "study", f"--against={new}")


async def test_the_login_of_dockers_credential_helper(
    silo: ReviewingSilo, registry: Registry, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The helper is a stand-in, which answers as Docker's protocol for helpers says."""
    await edit_one_line(silo, registry)
    trust(registry, home)
    write_json(home / ".docker/config.json", {"auths": {registry.host: {}}, "credsStore": "test"})
    answer = json.dumps({"Username": USER, "Secret": PASSWORD})
    (home / "docker-credential-test").write_text(f"#!/bin/sh\n[ \"$(cat)\" = {registry.host} ] && echo '{answer}'\n")
    (home / "docker-credential-test").chmod(0o755)
    monkeypatch.setenv("PATH", f"{home}{os.pathsep}{os.environ['PATH']}")
    assert "+rate = 0.2" in await silo.command("diff", "study")


async def test_a_lost_or_changed_layer_gives_one_message(silo: ReviewingSilo, registry: Registry, home: Path) -> None:
    old, _ = await edit_one_line(silo, registry)
    trust(registry, home)
    log_in_with_podman(registry, home)
    # The same files with another time in gzip's header: only the blob's digest tells them apart.
    changed = bytearray(gzipped(EDITED))
    changed[4] = 1
    stored_blob(registry, EDITED).write_bytes(changed)
    with pytest.raises(CliError, match="digest mismatch"):
        await silo.command("diff", "study")

    stored_blob(registry, CODE).unlink()
    with pytest.raises(CliError, match=f"^{old}: the image is missing from the registry.*; use --against to"):
        await silo.command("diff", "study")


async def test_an_ambiguous_layer_gives_one_escaped_message(
    silo: ReviewingSilo, registry: Registry, home: Path
) -> None:
    await edit_one_line(silo, registry)
    trust(registry, home)
    log_in_with_podman(registry, home)
    images = Images()
    ambiguous = push(registry, images, images.image(layer(file("\x1b", "a"), file("\x1b", "b"))), f"Basic {LOGIN}")
    with pytest.raises(CliError, match=r"cannot be reviewed.*; use --against to compare with another image$"):
        await silo.command("diff", "study", f"--against={ambiguous}")
    await silo.change_image("study", ambiguous)
    with pytest.raises(CliError, match=r"cannot be reviewed.*/\\x1b has two different entries; do not approve"):
        await silo.command("diff", "study", "--all")


def token_for(folder: Path) -> str:
    """Returns a token that the registry in this folder accepts, as its specification of JSON Web Tokens has it."""

    def encoded(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    certificate = x509.load_pem_x509_certificate((folder / "trusted/crt").read_bytes())
    chain = [base64.b64encode(certificate.public_bytes(serialization.Encoding.DER)).decode()]
    access = [{"type": "repository", "name": "fl/study", "actions": ["pull", "push"]}]
    claims = {"iss": "test", "aud": "registry", "exp": int(time.time()) + 3600, "access": access}
    signed = ".".join(encoded(json.dumps(part).encode()) for part in ({"alg": "RS256", "x5c": chain}, claims))
    key = serialization.load_pem_private_key((folder / "key").read_bytes(), None)
    return f"{signed}.{encoded(key.sign(signed.encode(), padding.PKCS1v15(), hashes.SHA256()))}"


async def test_a_registry_that_wants_tokens(silo: ReviewingSilo, home: Path, tmp_path: Path) -> None:
    """Most registries do. The service that gives the token for a login is the test's own."""
    folder = tmp_path / "registry"
    folder.mkdir()

    class Tokens(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            is_known = self.headers["Authorization"] == f"Basic {LOGIN}"
            self.send_response(200 if is_known else 401)
            self.end_headers()
            self.wfile.write(json.dumps({"token": token_for(folder)} if is_known else {}).encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Tokens) as service:
        threading.Thread(target=service.serve_forever, daemon=True).start()
        realm = f"http://127.0.0.1:{service.server_port}/token"
        tokens = {"realm": realm, "service": "registry", "issuer": "test", "rootcertbundle": "trusted/crt"}
        try:
            with running(folder, auth={"token": tokens}) as registry:
                await edit_one_line(silo, registry, f"Bearer {token_for(folder)}")
                trust(registry, home)
                with pytest.raises(CliError, match="requires a login"):
                    await silo.command("diff", "study")
                write_json(home / ".docker/config.json", {"auths": {registry.host: {"auth": LOGIN}}})
                assert "+rate = 0.2" in await silo.command("diff", "study")
        finally:
            service.shutdown()
