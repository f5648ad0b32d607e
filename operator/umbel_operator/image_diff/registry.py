"""Fetches the manifests and blobs of one repository, and checks each against its digest."""

import contextlib
import hashlib
import json
import re
from collections.abc import Iterator

import aiohttp
from oras import defaults
from yarl import URL

from umbel.errors import CliError
from umbel_operator.image_diff import logins
from umbel_operator.image_diff.http_client import RegistryHttpClient, is_same_origin
from umbel_operator.image_diff.reference import DOCKER_HUB, DOCKER_HUB_HOST, ImageReference
from umbel_operator.tunnel.password_guard import SharedNotes

LARGEST_MANIFEST_BYTES = 4 * 2**20  # what registries have to accept
LARGEST_TOKEN_BYTES = 2**20
_CHALLENGE_PARAMETER = re.compile(r'(\w+)=(?:"([^"]*)"|([^\s,]*))')


class MissingFromRegistryError(CliError):
    """The registry answers that it does not have a part of the image."""

    def __init__(self, image: ImageReference) -> None:
        super().__init__(f"{image}: the image is missing from the registry, or incomplete")
        self.image = image


class Repository:
    """The repository of ``image``. Its methods raise CliError."""

    def __init__(self, image: ImageReference, proxy_notes: SharedNotes, *, plain_http: bool = False) -> None:
        self.image = image
        host = DOCKER_HUB_HOST if image.registry == DOCKER_HUB else image.registry
        try:
            self._url = URL(f"{'http' if plain_http else 'https'}://{host}/v2/{image.path}")
        except ValueError:
            raise CliError(f"{image}: has an invalid host or port; correct the image's name") from None
        self._client = RegistryHttpClient(image.registry, self._url, logins.tls_context(image.registry), proxy_notes)
        self._headers = {"Accept": ", ".join([*defaults.default_manifest_accepted_media_types, "*/*"])}
        self._login: logins.Login | None = None
        self._helper_error: CliError | None = None

    def close(self) -> None:
        self._client.close()

    def manifest(self, digest: str) -> bytes:
        """Fetches the manifest with ``digest``, or the manifest of the image's tag if ``digest`` is empty."""
        chunks = self._chunks(f"manifests/{digest or self.image.tag}", digest, LARGEST_MANIFEST_BYTES)
        return b"".join(chunks)

    def blob(self, digest: str, size: int) -> Iterator[bytes]:
        """Yields its chunks. Only a blob that was read to its end has been checked."""
        return self._chunks(f"blobs/{digest}", digest, size)

    def _chunks(self, path: str, digest: str, most_bytes: int) -> Iterator[bytes]:
        hashed = hashlib.sha256()
        for chunk in self._client.read(self._get(path), most_bytes):
            hashed.update(chunk)
            yield chunk
        if digest and digest != f"sha256:{hashed.hexdigest()}":
            raise CliError(
                f"{self.image}: digest mismatch for {path}; tell the registry's administrator, and do not approve the "
                "job"
            )

    def _get(self, path: str) -> aiohttp.ClientResponse:
        response = self._client.request(self._url / path, self._headers)
        # The first request, or a token that has expired. A blob store never gets to ask for the login.
        if response.status == 401 and is_same_origin(response.url, self._url):
            response.close()
            self._headers["Authorization"] = self._authenticate(response.headers.getall("WWW-Authenticate", []))
            response = self._client.request(self._url / path, self._headers)
        if response.status == 200:
            return response
        response.close()
        if response.status == 404:
            raise MissingFromRegistryError(self.image)
        if not is_same_origin(response.url, self._url):
            raise CliError(
                f"{self._client.name_host(response.url)}: this blob store returned HTTP status {response.status}; "
                "have your proxy or firewall allow it, or tell the registry's administrator"
            )
        if response.status in (401, 403):
            raise self._login_error()
        raise CliError(f"{self.image}: the registry returned HTTP status {response.status}; try again later")

    def _authenticate(self, challenges: list[str]) -> str:
        """Returns the Authorization header that answers the registry's challenges."""
        try:
            self._login = logins.find_login(self.image)
        except logins.CredentialHelperError as error:
            self._helper_error = error  # reported only if the image is not public
        login = self._login or logins.Login()
        for challenge in challenges:
            if challenge.lower().startswith("bearer"):
                return f"Bearer {login.registry_token or self._fetch_token(challenge, login)}"
        if not login.basic:
            raise self._login_error()
        return f"Basic {login.basic}"

    def _fetch_token(self, challenge: str, login: logins.Login) -> str:
        """Gets a token that may pull this repository, from the token service that the challenge names."""
        parameters = {name.lower(): quoted or bare for name, quoted, bare in _CHALLENGE_PARAMETER.findall(challenge)}
        realm = self._client.resolve(self._url, parameters.get("realm", ""))
        query = {"scope": f"repository:{self.image.path}:pull"}
        query |= {name: parameters[name] for name in ("scope", "service") if parameters.get(name)}
        if login.identity_token:
            grant = {"grant_type": "refresh_token", "refresh_token": login.identity_token, "client_id": "umbel"}
            response = self._client.request(realm, {}, form=query | grant)
        else:
            headers = {"Authorization": f"Basic {login.basic}"} if login.basic else {}
            response = self._client.request(realm.update_query(query), headers)
        body = b"".join(self._client.read(response, LARGEST_TOKEN_BYTES))
        if response.status in (401, 403) or (response.status == 400 and login.identity_token):
            raise self._login_error()
        with contextlib.suppress(ValueError, AttributeError, RecursionError):
            answer = json.loads(body)
            token = answer.get("token") or answer.get("access_token")
            if isinstance(token, str) and token.isprintable():
                return token
        host = self._client.name_host(response.url)
        raise CliError(f"{host}: the token service returned no token (HTTP status {response.status}); try again later")

    def _login_error(self) -> CliError:
        if self._helper_error is not None:
            return self._helper_error
        registry = self.image.registry
        commands = f"`podman login {registry}` or `docker login {registry}`"
        if self._login is None:
            return CliError(f"{self.image}: {registry} requires a login; run {commands}")
        return CliError(
            f"{self.image}: {registry} rejected your login from {self._login.source}; remove that login, or renew it "
            f"with {commands}"
        )
