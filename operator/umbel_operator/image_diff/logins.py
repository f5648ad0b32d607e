"""Finds the login and the certificates that podman or Docker would use for a registry."""

import base64
import json
import os
import ssl
import subprocess
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from oras import defaults

from umbel.errors import CliError
from umbel_operator.image_diff.reference import DOCKER_HUB, DOCKER_HUB_HOST, ImageReference
from umbel_operator.tunnel import dial

HELPER_TIMEOUT_SECONDS = 120  # a helper may ask for a passphrase
# Fixed strings of Docker's credential helper protocol.
HELPER_HAS_NO_LOGIN = "credentials not found in native keychain"
HELPER_TOKEN_USER = "<token>"


class CredentialHelperError(CliError):
    """A credential helper is missing or has failed."""


@dataclass(frozen=True, slots=True, repr=False)
class Login:
    """The credentials for a registry.

    Attributes:
        basic: The user name and password, encoded for HTTP Basic authentication.
        identity_token: An OAuth refresh token, which the token service exchanges for an access token.
        registry_token: A bearer token that the registry accepts directly.
        source: The file or credential helper that has supplied the login, for messages.
    """

    basic: str = ""
    identity_token: str = ""
    registry_token: str = ""
    source: str = ""


def find_login(image: ImageReference) -> Login | None:
    """Returns the user's login for an image, if there is one. Raises CliError."""
    for file in _login_files():
        try:
            if login := _login_in(json.loads(file.read_bytes().strip() or b"{}"), image):
                return replace(login, source=f"{login.source}, named in {file}" if login.source else str(file))
        except FileNotFoundError, PermissionError:  # sudo and su leave another user's folders in the environment
            continue
        except OSError, ValueError, TypeError, AttributeError:
            raise CliError(f"{file}: its login for {image.registry} cannot be read; log in again") from None
    return None


def _login_files() -> Iterator[Path]:
    """Yields them in podman's order, which ends with Docker's file."""
    if named := os.environ.get("REGISTRY_AUTH_FILE"):
        yield Path(named)
    if runtime := os.environ.get("XDG_RUNTIME_DIR"):
        yield Path(runtime, "containers/auth.json")
    else:
        yield Path(f"/run/containers/{os.getuid()}/auth.json")
    yield _config_home() / "containers/auth.json"
    yield Path(os.environ.get("DOCKER_CONFIG") or Path.home() / ".docker", "config.json")


def _config_home() -> Path:
    return Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config")


def _login_in(config: Mapping[str, Any], image: ImageReference) -> Login | None:
    """Looks in Docker's order: the registry's own helper, the default helper, and the stored passwords."""
    helpers = config.get("credHelpers") or {}
    helper_key = next(_matching_keys(helpers, image), None)
    if helper_key and helpers[helper_key]:
        return _ask_helper(helpers[helper_key], helper_key)
    auths = config.get("auths") or {}
    keys = list(_matching_keys(auths, image))
    stored = next(filter(None, (_stored_login(auths[key]) for key in keys)), None)
    if helper_key or not config.get("credsStore"):  # an empty helper name turns the default helper off
        return stored
    server = defaults.registry.index_server if image.registry == DOCKER_HUB else image.registry
    try:
        return _ask_helper(config["credsStore"], keys[0] if keys else server) or stored
    except CredentialHelperError:
        if stored is None:
            raise
        return stored  # podman ignores the default helper


def _matching_keys(section: Mapping[str, Any], image: ImageReference) -> Iterator[str]:
    """Yields the keys that apply to an image, longest first. podman's can have a path, and Docker's can be URLs."""
    name = image.repository
    while name:
        if name in section:
            yield name
        name = name.rpartition("/")[0]
    aliases = (defaults.registry.index_hostname, DOCKER_HUB_HOST) if image.registry == DOCKER_HUB else ()
    for key in section:
        if key in aliases or key.partition("://")[2].partition("/")[0] in (image.registry, *aliases):
            yield key


def _stored_login(entry: Mapping[str, str]) -> Login | None:
    account = base64.b64decode(entry.get("auth") or "")
    if not account and entry.get("username"):
        account = f"{entry['username']}:{entry.get('password', '')}".encode()
    login = Login(
        basic=base64.b64encode(account).decode(),
        identity_token=(entry.get("identitytoken") or "").strip(),
        registry_token=(entry.get("registrytoken") or "").strip(),
    )
    return None if login == Login() else login


def _ask_helper(helper: str, server: str) -> Login | None:
    """Returns the login that a credential helper has for a server. Raises CredentialHelperError."""
    program = f"docker-credential-{helper}"

    def failure(cause: str) -> CredentialHelperError:
        return CredentialHelperError(
            f"{program}: cannot get the login for {server} ({cause}); fix this credential helper, or log in again"
        )

    try:
        result = subprocess.run(
            [program, "get"],
            input=server,
            capture_output=True,
            encoding="utf-8",
            errors="replace",
            timeout=HELPER_TIMEOUT_SECONDS,
            check=False,
        )
    except FileNotFoundError:
        raise failure("it is not on the PATH") from None
    except OSError as error:
        raise failure(str(error.strerror)) from None
    except subprocess.TimeoutExpired:
        raise failure(f"no answer in {HELPER_TIMEOUT_SECONDS} seconds") from None
    if result.returncode:
        if HELPER_HAS_NO_LOGIN in result.stdout:
            return None
        # Helpers print errors on either stream. A JSON answer could contain the secret.
        output = result.stderr if "{" in result.stdout else f"{result.stderr} {result.stdout}"
        raise failure(" ".join(output.split())[-300:] or f"exit code {result.returncode}")
    try:
        answer = {key.lower(): value for key, value in json.loads(result.stdout).items()}
        user, secret = answer["username"], answer["secret"]
    except ValueError, KeyError, AttributeError:
        raise failure("its answer is not JSON with a Username and a Secret") from None
    login = _stored_login(
        {"identitytoken": secret} if user == HELPER_TOKEN_USER else {"username": user, "password": secret}
    )
    return replace(login, source=program) if login else None


def tls_context(registry: str) -> ssl.SSLContext:
    """Trusts the CAs that the agent trusts, and those that podman or Docker have for a registry. Raises CliError."""
    try:
        context = dial.tls_context(os.environ.get(dial.CA_VARIABLE, ""))
    except dial.TunnelError as error:
        raise CliError(error.fault) from None
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # engines trust an intermediate CA without its root
    of_user = (Path.home() / ".config/containers", _config_home() / "docker", Path.home() / ".docker")
    for engine in (Path("/etc/docker"), Path("/etc/containers"), *of_user):
        folder = engine / "certs.d" / registry
        if not os.access(folder, os.R_OK):
            continue
        try:
            for authority in folder.glob("*.crt"):
                context.load_verify_locations(authority)
            for certificate in folder.glob("*.cert"):
                context.load_cert_chain(certificate, certificate.with_suffix(".key"))
        except OSError as error:
            raise CliError(f"{folder}: has a certificate that cannot be used ({error}); replace or remove it") from None
    return context
