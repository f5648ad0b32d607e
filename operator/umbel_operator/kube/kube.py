"""Calls one API server with plain dicts: get, list, watch, server-side apply, delete.

It has no models of objects, caches nothing, and repeats only watches and requests to a busy server. `connection` knows
how the server is reached.
"""

import asyncio
import contextlib
import email.utils
import json
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from sys import intern
from typing import Any, NamedTuple

import aiohttp

from umbel.common.backoff import Backoff
from umbel.common.files import stamp
from umbel_operator.api import common_labels
from umbel_operator.kube.api_errors import ApiError, error_of, or_none
from umbel_operator.kube.connection import JSON, ApiConnection
from umbel_operator.kube.kubeconfig import POD_ACCOUNT, Access, AccessError, default_kubeconfig, pod_account
from umbel_operator.kube.kubeconfig import kubeconfig as read_kubeconfig
from umbel_operator.service import logs

Object = dict[str, Any]
Objects = list[Object]  # the method Kube.list hides the builtin name inside the class

UMBEL = "umbel.dev/v1alpha1"
CALL_SECONDS = 30.0
CALLS_AT_ONCE = 32  # more calls would only wait at the server and use up their time there
WATCH_SECONDS = 300  # the server ends a watch after this time, so a connection that died silently lasts no longer
WATCH_GRACE = 15.0
PAUSE_SECONDS = (0.5, 30.0)  # the first and the longest pause after a watch has failed
BUSY_SECONDS = 30.0  # how long a request is repeated while the server answers 429, "too many requests"
PAGE = 500
APPLY = "application/apply-patch+yaml"
MERGE = "application/merge-patch+json"
METADATA = "application/json;as=PartialObjectMetadata{};g=meta.k8s.io;v=v1"  # "List" is inserted for a list


class Kind(NamedTuple):
    """The names of one kind of object in the API."""

    api_version: str
    kind: str
    plural: str
    namespaced: bool = True

    def path(self, namespace: str | None = None, name: str | None = None) -> str:
        """Returns the API path of an object or collection. Without a namespace, the path is cluster-wide."""
        root = "/api/" if "/" not in self.api_version else "/apis/"
        inside = f"/namespaces/{namespace}" if self.namespaced and namespace else ""
        return f"{root}{self.api_version}{inside}/{self.plural}" + (f"/{name}" if name else "")


FEDERATED_JOB = Kind(UMBEL, "FederatedJob", "federatedjobs")
FEDERATED_CLIENT = Kind(UMBEL, "FederatedClient", "federatedclients")
SILO = Kind(UMBEL, "Silo", "silos", namespaced=False)
NAMESPACE = Kind("v1", "Namespace", "namespaces", namespaced=False)
POD = Kind("v1", "Pod", "pods")
SECRET = Kind("v1", "Secret", "secrets")
CONFIG_MAP = Kind("v1", "ConfigMap", "configmaps")
SERVICE = Kind("v1", "Service", "services")
SERVICE_ACCOUNT = Kind("v1", "ServiceAccount", "serviceaccounts")
PVC = Kind("v1", "PersistentVolumeClaim", "persistentvolumeclaims")
NODE = Kind("v1", "Node", "nodes", namespaced=False)
EVENT = Kind("v1", "Event", "events")
DEPLOYMENT = Kind("apps/v1", "Deployment", "deployments")
STATEFUL_SET = Kind("apps/v1", "StatefulSet", "statefulsets")
NETWORK_POLICY = Kind("networking.k8s.io/v1", "NetworkPolicy", "networkpolicies")
LEASE = Kind("coordination.k8s.io/v1", "Lease", "leases")
ROLE = Kind("rbac.authorization.k8s.io/v1", "Role", "roles")
ROLE_BINDING = Kind("rbac.authorization.k8s.io/v1", "RoleBinding", "rolebindings")
GATEWAY = Kind("gateway.networking.k8s.io/v1", "Gateway", "gateways")
TLS_ROUTE = Kind("gateway.networking.k8s.io/v1", "TLSRoute", "tlsroutes")
EARLIER_TLS_ROUTE = TLS_ROUTE._replace(api_version="gateway.networking.k8s.io/v1alpha2")

KINDS = {
    (kind.api_version, kind.kind): kind
    for kind in (
        *(FEDERATED_JOB, FEDERATED_CLIENT, SILO, NAMESPACE, POD, SECRET, CONFIG_MAP, SERVICE, SERVICE_ACCOUNT, PVC),
        *(NODE, EVENT, DEPLOYMENT, STATEFUL_SET, NETWORK_POLICY, LEASE, ROLE, ROLE_BINDING, GATEWAY),
        *(TLS_ROUTE, EARLIER_TLS_ROUTE),
    )
}


def kind_of(obj: Mapping[str, Any]) -> Kind:
    return KINDS[obj["apiVersion"], obj["kind"]]


class Kube:
    """A small asynchronous client for the Kubernetes API. It takes the same arguments as ``ApiConnection``.

    Attributes:
        check_write: Called with the path just before each request other than GET. It may raise ApiError.
        refused_watches: The paths whose watches the server currently refuses.
        common_labels: The chart's labels, which every created, applied or patched object gets. None until known.
        find_labels: Looks the labels up, if they are unknown when the first object is written.
    """

    def __init__(self, read: Callable[[], Access], changed: Callable[[], object] = lambda: None) -> None:
        self.check_write: Callable[[str], None] = lambda _: None
        self.refused_watches: set[str] = set()
        self.common_labels: Mapping[str, str] | None = None
        self.find_labels: Callable[[Kube], Awaitable[Mapping[str, str]]] | None = None
        self._connection = ApiConnection(read, changed)
        self._slots = asyncio.Semaphore(CALLS_AT_ONCE)
        self._server_lead: float | None = None  # how far the server's clock is ahead of the monotonic clock

    @classmethod
    def from_kubeconfig(cls, paths: Path | Sequence[Path], context: str | None = None) -> Kube:
        """Follows changes of the credentials, but stays with its context and its server, so that work that was begun
        in one cluster does not go on in another. Raises AccessError if the files are not a kubeconfig."""
        listed = (paths,) if isinstance(paths, Path) else tuple(paths)
        used: Access | None = None

        def read() -> Access:
            nonlocal used
            access = read_kubeconfig(listed, used.context if used else context)
            if used is None or access.server == used.server:
                used = access
            else:
                logs.warning(f"the kubeconfig now points to {access.server}; this command keeps using {used.server}")
            return used

        kube = cls(read, lambda: tuple(map(stamp, listed)))
        kube.common_labels = common_labels.from_environment(os.environ)
        _ = kube.access  # reads the files
        return kube

    @classmethod
    def in_cluster(cls) -> Kube:
        """Returns a client that uses the pod's service account.

        Raises:
            AccessError: This process is not in a pod.
        """
        kube = cls(pod_account, lambda: stamp(POD_ACCOUNT / "token"))
        kube.common_labels = common_labels.from_environment(os.environ)
        _ = kube.access  # reads the account
        return kube

    @classmethod
    def given_or_in_cluster(cls, kubeconfig: Path | None, context: str | None) -> Kube:
        """Uses the pod's account if neither is given. A context alone is one of kubectl's. Raises AccessError."""
        if kubeconfig or context:
            return cls.from_kubeconfig(kubeconfig or default_kubeconfig(), context)
        return cls.in_cluster()

    @property
    def access(self) -> Access:
        """The server's address and current credentials.

        Raises:
            AccessError: The credentials can no longer be read.
        """
        return self._connection.access

    def now(self) -> float:
        """Returns the time by the server's clock, as its last answer told it; before any answer, by this machine's."""
        return time.time() if self._server_lead is None else time.monotonic() + self._server_lead

    async def close(self) -> None:
        await self._connection.close()

    async def labels_to_add(self) -> Mapping[str, str]:
        """Returns the labels that written objects get. Raises ApiError."""
        if self.common_labels is None and self.find_labels is not None:
            self.common_labels = await self.find_labels(self)
        return self.common_labels or {}

    # ---- verbs

    async def get(self, kind: Kind, name: str, namespace: str | None = None) -> Object | None:
        """Returns None if there is no such object."""
        return await or_none(self.request("GET", kind.path(namespace, name)))

    async def list(
        self, kind: Kind, namespace: str | None = None, *, selector: str = "", metadata_only: bool = False
    ) -> Objects:
        accept = METADATA.format("List") if metadata_only else JSON
        pages = self._pages(kind, namespace, _selectors(selector), accept)
        return [item async for items, _ in pages for item in items]

    async def labels(self, kind: Kind, name: str, namespace: str | None = None) -> dict[str, str] | None:
        """Returns the labels of one object, None if it does not exist. Needs only the right to list."""
        metadata = await self.metadata(kind, name, namespace)
        return None if metadata is None else dict(metadata.get("labels") or {})

    async def metadata(self, kind: Kind, name: str, namespace: str | None = None) -> Object | None:
        """Returns the metadata of one object, None if it does not exist. Needs only the right to list."""
        params = {"fieldSelector": f"metadata.name={name}"}
        page = await self.request("GET", kind.path(namespace), params=params, accept=METADATA.format("List"))
        return next((item["metadata"] for item in page.get("items") or ()), None)

    async def create(self, obj: Object, *, manager: str = "") -> Object:
        """Creates the object, and returns the server's copy without ``managedFields``.

        Raises:
            ApiError: With status 409 if the object already exists.
        """
        path = kind_of(obj).path(obj["metadata"].get("namespace"))
        created = dict(
            await self.request("POST", path, body=obj, params={"fieldManager": manager} if manager else None)
        )
        created["metadata"].pop("managedFields", None)
        return created

    async def apply(self, obj: Object, *, manager: str, force: bool = True) -> Object:
        """Performs a server-side apply, and returns the resulting object.

        Args:
            force: Whether to take over fields that other managers own.

        Raises:
            ApiError: With status 409 if such fields conflict and ``force`` is false, or if ``obj`` names a uid that
                differs from the existing object's.
        """
        return await self._apply(obj, manager, subresource="", force=force)

    async def apply_status(self, obj: Object, *, manager: str) -> Object:
        """Applies the status. Raises ApiError 404 if the object does not exist."""
        return await self._apply(obj, manager, "/status")

    async def patch(self, kind: Kind, name: str, namespace: str | None, body: Object) -> Object | None:
        """Applies a merge patch. Returns None if there is no such object."""
        path = kind.path(namespace, name)
        if kind not in (FEDERATED_JOB, SILO):  # their labels are their authors'
            body = common_labels.add_labels(body, await self.labels_to_add())
        return await or_none(self.request("PATCH", path, body=body, content_type=MERGE))

    async def delete(
        self,
        kind: Kind,
        name: str,
        namespace: str | None = None,
        *,
        uid: str | None = None,
        grace_seconds: int | None = None,
    ) -> bool:
        """Deletes the object, and its dependents in the background. Returns False if it did not exist.

        Args:
            uid: Deletes the object only if it has this uid.
        """
        body: Object = {"apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": "Background"}
        if uid:
            body["preconditions"] = {"uid": uid}
        if grace_seconds is not None:
            body["gracePeriodSeconds"] = grace_seconds
        try:
            await self.request("DELETE", kind.path(namespace, name), body=body)
        except ApiError as error:
            if error.status == 404 or (uid and error.status == 409):
                return False
            raise
        return True

    async def watch(
        self,
        kind: Kind,
        namespace: str | None = None,
        *,
        selector: str = "",
        name: str = "",
        metadata_only: bool = False,
    ) -> AsyncIterator[tuple[str, Object]]:
        """Yields events forever: LISTED for every object, SYNCED with an empty object, then each change.

        After a gap everything is listed again, and missing objects are yielded as DELETED. A refusal is logged once,
        until the server answers again.

        Args:
            name: Watches only objects of this name, which needs permissions for that name only.
            metadata_only: Asks the server to send only each object's metadata.
        """
        selectors = _selectors(selector, name)
        known: dict[tuple[str, str], Object] = {}
        accept, accept_list = (METADATA.format(""), METADATA.format("List")) if metadata_only else (JSON, JSON)
        pauses = Backoff(*PAUSE_SECONDS)
        refused = 0
        while True:
            since = time.monotonic()
            try:
                listed_keys: set[tuple[str, str]] = set()
                version = ""
                async for items, newest in self._pages(kind, namespace, selectors, accept_list):
                    version = newest
                    for item in items:
                        listed_keys.add(_key(item))
                        known[_key(item)] = {"metadata": _identity(item), "kind": kind.kind}
                        yield "LISTED", item
                for key in known.keys() - listed_keys:
                    yield "DELETED", known.pop(key)
                yield "SYNCED", {}
                while True:
                    async for change, item in self._changes(kind, namespace, selectors, version, accept):
                        pauses.reset()  # an answered list does not mean that the watch works
                        refused = 0
                        version = item["metadata"]["resourceVersion"]
                        if change == "BOOKMARK":
                            continue
                        if change == "DELETED":
                            known.pop(_key(item), None)
                        else:
                            known[_key(item)] = {"metadata": _identity(item), "kind": kind.kind}
                        yield change, item
                    await asyncio.sleep(pauses.after(time.monotonic() - since))
                    since = time.monotonic()
            except (ApiError, AccessError) as error:
                status = getattr(error, "status", 0)
                if status in (401, 403, 404):
                    self.refused_watches.add(kind.path(namespace))
                if status in (401, 403, 404) and status != refused:
                    refused = status
                    logs.warning("the API server rejected a watch", kind=kind.kind, error=str(error))
                await asyncio.sleep(pauses.after(time.monotonic() - since, getattr(error, "retry_after", None) or 0.0))

    async def request(
        self,
        method: str,
        path: str,
        *,
        body: Any = None,
        params: Mapping[str, str] | None = None,
        content_type: str = JSON,
        accept: str = JSON,
    ) -> Any:
        """Returns the parsed answer. Repeats the request while the server is too busy. Raises ApiError."""
        if _writes_object(method, path, body, content_type):
            body = common_labels.add_labels(body, await self.labels_to_add())
        pauses = Backoff()
        waited = 0.0
        while True:
            try:
                return await self._request(method, path, body, params=params, content_type=content_type, accept=accept)
            except ApiError as error:
                pause = pauses.after(0.0, error.retry_after or 0.0)
                waited += pause
                if error.status != 429 or waited > BUSY_SECONDS:
                    raise
            await asyncio.sleep(pause)

    async def _request(
        self,
        method: str,
        path: str,
        body: Any,
        params: Mapping[str, str] | None,
        content_type: str,
        accept: str,
    ) -> Any:
        within = aiohttp.ClientTimeout(total=CALL_SECONDS)
        for attempt in (1, 2):
            try:
                async with self._slots:
                    if method != "GET":
                        self.check_write(path)
                    async with self._connection.call(
                        method, path, params, within=within, body=body, content_type=content_type, accept=accept
                    ) as response:
                        self._read_clock(response.headers.get("Date"))
                        text = await response.text()
            except (aiohttp.ClientError, TimeoutError, OSError) as error:
                raise ApiError(status=0, reason="Unreachable", message=str(error) or type(error).__name__) from None
            logs.debug("the API server answered", request=f"{method} {path}", status=response.status)
            if response.status == 401 and attempt == 1:
                self._connection.forget()
                continue
            if response.status >= 400:
                raise error_of(response, text)
            return json.loads(text)

    async def read_log(
        self,
        pod: str,
        container: str,
        namespace: str,
        *,
        since_seconds: int | None = None,
        since_time: str = "",
        limit_bytes: int = 0,
    ) -> AsyncIterator[bytes]:
        """Yields a container's log in blocks, or only its last ``since_seconds``. With ``since_time``, it begins there,
        and each line begins with its own time. Raises ApiError."""
        params = {"container": container, **({"sinceTime": since_time, "timestamps": "true"} if since_time else {})}
        if since_seconds is not None:
            params["sinceSeconds"] = str(since_seconds)
        if limit_bytes:
            params["limitBytes"] = str(limit_bytes)
        within = aiohttp.ClientTimeout(total=CALL_SECONDS)
        try:
            async with self._connection.call("GET", f"{POD.path(namespace, pod)}/log", params, within=within) as answer:
                if answer.status >= 400:
                    raise error_of(answer, await answer.text())
                async for block in answer.content.iter_any():
                    yield block
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            raise ApiError(status=0, reason="Unreachable", message=str(error) or type(error).__name__) from None

    def command(self, pod: str, container: str, namespace: str, words: Sequence[str]) -> Any:
        """Runs a command in a container. Returns a context manager for the websocket with its output."""
        params = [("container", container), ("stdout", "true"), ("stderr", "true")]
        params += [("command", word) for word in words]
        return self._connection.command(f"{POD.path(namespace, pod)}/exec", params)

    # ---- pieces

    def _read_clock(self, date: str | None) -> None:
        with contextlib.suppress(ValueError):
            self._server_lead = email.utils.parsedate_to_datetime(date or "").timestamp() - time.monotonic()

    async def _apply(self, obj: Object, manager: str, subresource: str, *, force: bool = True) -> Object:
        metadata = obj["metadata"]
        path = kind_of(obj).path(metadata.get("namespace"), metadata["name"]) + subresource
        params = {"fieldManager": manager, "force": str(force).lower()}
        applied = dict(await self.request("PATCH", path, body=obj, params=params, content_type=APPLY))
        applied["metadata"].pop("managedFields", None)  # about half of the object, and not used
        return applied

    async def _pages(
        self, kind: Kind, namespace: str | None, chosen: Mapping[str, str], accept: str = JSON
    ) -> AsyncIterator[tuple[Objects, str]]:
        """Yields each page with the version from which a watch continues. The last page's version is that of the whole
        list."""
        params = {"limit": str(PAGE), **chosen}
        while True:
            page = await self.request("GET", kind.path(namespace), params=params, accept=accept)
            items = [{**item, "apiVersion": kind.api_version, "kind": kind.kind} for item in page.get("items") or []]
            following = page["metadata"].get("continue")
            yield items, page["metadata"].get("resourceVersion", "")
            if not following:
                return
            params["continue"] = following

    async def _changes(
        self, kind: Kind, namespace: str | None, chosen: Mapping[str, str], version: str, accept: str
    ) -> AsyncIterator[tuple[str, Object]]:
        """Makes one watch request. Raises ApiError, with status 410 if ``version`` is too old."""
        params = {"watch": "true", "resourceVersion": version, "allowWatchBookmarks": "true"}
        params |= {"timeoutSeconds": str(WATCH_SECONDS), **chosen}
        within = aiohttp.ClientTimeout(total=WATCH_SECONDS + WATCH_GRACE, sock_connect=CALL_SECONDS)
        try:
            async with self._connection.call(
                "GET", kind.path(namespace), params, within=within, accept=accept
            ) as response:
                if response.status == 401:
                    self._connection.forget()
                if response.status >= 400:
                    raise error_of(response, await response.text())
                self.refused_watches.discard(kind.path(namespace))
                async for line in _read_lines(response):
                    event = json.loads(line)
                    if event["type"] == "ERROR":
                        status = event["object"]
                        raise ApiError(status.get("code", 500), status.get("reason", ""), status.get("message", ""))
                    yield event["type"], event["object"]
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            raise ApiError(status=0, reason="Unreachable", message=str(error) or type(error).__name__) from None


def _writes_object(method: str, path: str, body: Any, content_type: str) -> bool:
    """Whether a request creates or applies an object, unlike one for a status, a token or a review."""
    if content_type == APPLY:
        return path == kind_of(body).path(body["metadata"].get("namespace"), body["metadata"]["name"])
    return method == "POST" and "metadata" in (body or {})


def _selectors(labels: str, name: str = "") -> dict[str, str]:
    by_name = {"fieldSelector": f"metadata.name={name}"} if name else {}
    return {"labelSelector": labels, **by_name} if labels else by_name


async def _read_lines(response: aiohttp.ClientResponse) -> AsyncIterator[bytes]:
    """Yields lines of any length, because an object may be longer than aiohttp's limit for a line."""
    rest = b""
    async for block in response.content.iter_any():
        *whole, rest = (rest + block).split(b"\n")
        for line in whole:
            if line:
                yield line


def _key(obj: Object) -> tuple[str, str]:
    return obj["metadata"].get("namespace", ""), obj["metadata"]["name"]


def _identity(obj: Object) -> Object:
    """Returns the metadata that is kept to report the object if it disappears in a gap."""
    kept = {key: obj["metadata"][key] for key in ("name", "namespace", "uid", "labels") if key in obj["metadata"]}
    labels = kept.get("labels")
    if labels:  # interned, because thousands of objects share them
        kept["labels"] = {intern(name): intern(value) for name, value in labels.items()}
    return kept
