"""An API server in memory with the interface of `kube.Kube`. It follows the rules that the invariants need: names are
unique, fields have owners, objects with finalizers stay, and a write may succeed although its answer is lost."""

import asyncio
import copy
import itertools
from collections.abc import AsyncIterator, Callable
from typing import Any

from umbel_operator.api.conditions import timestamp
from umbel_operator.kube import KINDS, NAMESPACE, ApiError, Kind, Object, Objects

from .virtual import Clock

Key = tuple[str, str, str]  # kind, namespace, name
DELAY = 0.01
IMMUTABLE = {"StatefulSet": ("selector", "serviceName"), "FederatedClient": ("job", "silo")}


class Server:
    """``guards``: called before each write with verb, key, the existing object and the written one; they may raise.
    ``trouble``: errors to return for the next calls, each before or after the call has been carried out."""

    def __init__(self) -> None:
        self.objects: dict[Key, Object] = {}
        self.guards: list[Callable[[str, Key, Object | None, Object], None]] = []
        self.trouble: list[tuple[int, bool]] = []
        self._numbers = itertools.count(1)
        self._watches: list[tuple[str, asyncio.Queue[tuple[str, Object]]]] = []

    # ---- for the simulated parts of the cluster

    def put(self, obj: Object) -> Object:
        """Writes an object unconditionally."""
        index = _key(obj)
        if obj["kind"] == "Service" and "clusterIP" not in obj["spec"]:
            obj["spec"]["clusterIP"] = f"10.96.0.{next(self._numbers)}"
        meta, before = obj["metadata"], self.objects.get(index)
        meta.setdefault("uid", before["metadata"]["uid"] if before else f"uid-{next(self._numbers):06}")
        meta.setdefault("creationTimestamp", timestamp(Clock.time()))
        changed = before is None or before.get("spec") != obj.get("spec")
        meta["generation"] = (before["metadata"]["generation"] if before else 0) + changed
        meta["resourceVersion"] = str(next(self._numbers))
        self.objects[index] = obj
        self._tell("MODIFIED" if before else "ADDED", obj)
        return obj

    def drop(self, index: Key) -> None:
        if (found := self.objects.pop(index, None)) is not None:
            found = copy.deepcopy(found)
            found["metadata"]["resourceVersion"] = str(next(self._numbers))
            self._tell("DELETED", found)

    def delete_now(self, index: Key) -> None:
        """Deletes an object as `kubectl delete --wait=false` does."""
        found = self.objects.get(index)
        if found is None:
            return
        if found["metadata"].get("finalizers") or index[0] == "Namespace":
            if "deletionTimestamp" not in found["metadata"]:
                gone = {**found["metadata"], "deletionTimestamp": timestamp(Clock.time())}
                self.put({**found, "metadata": gone})
        else:
            self.drop(index)

    def all(self, kind: str) -> Objects:
        return [obj for (k, _, _), obj in self.objects.items() if k == kind]

    def _tell(self, change: str, obj: Object) -> None:
        for kind, queue in self._watches:
            if kind == obj["kind"]:
                queue.put_nowait((change, copy.deepcopy(obj)))

    # ---- the verbs of kube.Kube

    async def get(self, kind: Kind, name: str, namespace: str | None = None) -> Object | None:
        await self._answers(write=False)
        return copy.deepcopy(self.objects.get(_index(kind, namespace, name)))

    async def list(
        self, kind: Kind, namespace: str | None = None, *, selector: str = "", metadata_only: bool = False
    ) -> Objects:
        await self._answers(write=False)
        found = [obj for obj in self.all(kind.kind) if namespace in (None, _key(obj)[1]) and selects(selector, obj)]
        return copy.deepcopy(found)

    async def create(self, obj: Object, *, manager: str = "") -> Object:
        return await self._write("create", obj, lambda before: _made(obj, before))

    async def apply(self, obj: Object, *, manager: str, force: bool = True) -> Object:
        return await self._write("apply", obj, lambda before: _applied(obj, before, force=force))

    async def apply_status(self, obj: Object, *, manager: str) -> Object:
        def written(before: Object | None) -> Object:
            if before is None or obj["metadata"].get("uid") not in (None, before["metadata"]["uid"]):
                raise ApiError(404 if before is None else 409, "NotFound", "the object is another")
            return {**before, "status": copy.deepcopy(obj["status"])}

        return await self._write("status", obj, written)

    async def patch(self, kind: Kind, name: str, namespace: str | None, body: Object) -> Object | None:
        def written(before: Object | None) -> Object:
            if before is None:
                raise ApiError(404, "NotFound", "it is not there")
            if body["metadata"].get("uid") not in (None, before["metadata"]["uid"]):
                raise ApiError(422, "Invalid", "metadata.uid: field is immutable")
            return dict(_merged(before, body))

        meta = {"name": name, **({"namespace": namespace} if namespace else {})}
        try:
            return await self._write("patch", {"kind": kind.kind, **body, "metadata": meta}, written)
        except ApiError as error:
            if error.status == 404:
                return None
            raise

    async def delete(
        self,
        kind: Kind,
        name: str,
        namespace: str | None = None,
        *,
        uid: str | None = None,
        grace_seconds: int | None = None,
    ) -> bool:
        after = await self._answers(write=True)
        index = _index(kind, namespace, name)
        found = self.objects.get(index)
        if found is None or uid not in (None, found["metadata"]["uid"]):
            return False
        for guard in self.guards:
            guard("delete", index, found, found)
        self.delete_now(index)
        after()
        return True

    async def watch(
        self, kind: Kind, namespace: str | None = None, *, selector: str = "", metadata_only: bool = False
    ) -> AsyncIterator[tuple[str, Object]]:
        queue: asyncio.Queue[tuple[str, Object]] = asyncio.Queue()
        entry = (kind.kind, queue)
        self._watches.append(entry)
        try:
            known: set[str] = set()
            for obj in copy.deepcopy(self.all(kind.kind)):
                if selects(selector, obj):
                    known.add(obj["metadata"]["uid"])
                    yield "ADDED", obj
            yield "SYNCED", {}
            while True:
                change, obj = await queue.get()
                uid = obj["metadata"]["uid"]
                if change == "DELETED" or not selects(selector, obj):
                    if uid in known:
                        known.discard(uid)
                        yield "DELETED", obj
                    continue
                change = "MODIFIED" if uid in known else "ADDED"
                known.add(uid)
                yield change, obj
        finally:
            self._watches.remove(entry)

    async def request(self, method: str, path: str, **_: Any) -> Any:
        """Supports only the request that the hub makes for a StatefulSet's Events."""
        assert (method, path.rsplit("/", 1)[1]) == ("GET", "events"), path
        await self._answers(write=False)
        return {"items": copy.deepcopy(self.all("Event"))}

    # ---- pieces

    async def _answers(self, *, write: bool) -> Callable[[], None]:
        """Raises an error, or returns one to raise after the call has been carried out."""
        await asyncio.sleep(DELAY)
        status, done = self.trouble.pop() if self.trouble else (0, False)
        if status and (not done or not write):
            raise ApiError(status, "Test", "trouble of the API server")

        def after() -> None:
            if status:
                raise ApiError(0, "Unreachable", "the answer was lost")

        return after

    async def _write(self, verb: str, obj: Object, written: Callable[[Object | None], Object]) -> Object:
        after = await self._answers(write=True)
        index = _key(obj)
        before = self.objects.get(index)
        for guard in self.guards:
            guard(verb, index, before, obj)
        made = written(before)
        if before is None:
            self._may_create(index)
        if before is None or _without_version(made) != _without_version(before):
            made = self.put(made)
        if "deletionTimestamp" in made["metadata"] and not made["metadata"].get("finalizers"):
            self.drop(index)
        after()
        return copy.deepcopy(made)

    def _may_create(self, index: Key) -> None:
        if not index[1]:
            return
        namespace = self.objects.get((NAMESPACE.kind, "", index[1]))
        if namespace is None:
            raise ApiError(404, "NotFound", f'namespaces "{index[1]}" not found')
        if "deletionTimestamp" in namespace["metadata"]:
            raise ApiError(403, "Forbidden", f"namespace {index[1]} is being terminated")
        if index[0] in (namespace.get("quota") or ()):
            raise ApiError(403, "Forbidden", f"exceeded quota: {index[0]}")


def _made(obj: Object, before: Object | None) -> Object:
    if before is not None:
        raise ApiError(409, "AlreadyExists", "it is there already")
    return copy.deepcopy(obj)


def _applied(obj: Object, before: Object | None, *, force: bool) -> Object:
    uid = obj["metadata"].get("uid")
    if before is None:
        if uid is not None:
            raise ApiError(409, "Conflict", "uid mismatch: no existing object was found")
        return copy.deepcopy(obj)
    if uid not in (None, before["metadata"]["uid"]):
        raise ApiError(409, "Conflict", "uid mismatch")
    if not force and before["metadata"].get("labels") != obj["metadata"].get("labels"):
        raise ApiError(409, "Conflict", "Apply failed with 1 conflict")
    for field in IMMUTABLE.get(obj["kind"], ()):
        if before["spec"].get(field) != obj["spec"].get(field):
            raise ApiError(422, "Invalid", f"spec.{field}: field is immutable")
    return dict(_merged(before, {**obj, "spec": _whole(before, obj)} if "spec" in obj else obj))


def _whole(before: Object, obj: Object) -> Object:
    """Removes fields that the same manager does not apply any more. The API server's own fields stay."""
    own = {name: None for name in before.get("spec") or {} if name != "clusterIP"}
    return {**own, **obj["spec"]}


def _merged(before: Any, change: Any) -> Any:
    """RFC 7386."""
    if not isinstance(change, dict):
        return copy.deepcopy(change)
    made = dict(before) if isinstance(before, dict) else {}
    for name, value in change.items():
        if value is None:
            made.pop(name, None)
        else:
            made[name] = _merged(made.get(name), value)
    return made


def _without_version(obj: Object) -> Object:
    return {**obj, "metadata": {k: v for k, v in obj["metadata"].items() if k not in ("resourceVersion", "generation")}}


def _key(obj: Object) -> Key:
    return obj["kind"], obj["metadata"].get("namespace") or "", obj["metadata"]["name"]


def _index(kind: Kind, namespace: str | None, name: str) -> Key:
    assert KINDS[kind.api_version, kind.kind] == kind
    return kind.kind, (namespace or "") if kind.namespaced else "", name


def selects(selector: str, obj: Object) -> bool:
    labels = obj["metadata"].get("labels") or {}
    terms = (term.partition("=") for term in selector.split(",") if term)
    return all(labels.get(name) == value if equals else name in labels for name, equals, value in terms)
