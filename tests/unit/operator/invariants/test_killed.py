"""The operator is killed at every single write of a job's life, and the next one reaches the same end. The hub's real
loops run against an API server in memory; `tests/api/test_operator_killed.py` kills a real process at a real one."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, NoReturn

import pytest

from umbel_operator.api.conditions import find
from umbel_operator.kube import Kind, Object

from .api import Key, Server
from .operator_loops import Hub
from .stories import CLOCKED, Story
from .virtual import run

NAME = "digits"
PATIENCE = 200  # virtual seconds
UNOWNED_KINDS = ("FederatedJob", "Silo", "Namespace", "Lease", "Event", "Pod")
WRITTEN = {
    *("FederatedJob", "Silo", "Event", "StatefulSet", "FederatedClient", "Service", "NetworkPolicy"),
    *("ServiceAccount", "ConfigMap", "Secret", "PersistentVolumeClaim"),
}


class CutServer(Server):
    """``writes``: verb and key of every write of the operator. ``kill`` is called at the write with the number ``at``,
    counted from 1, which is carried out or not. After that nothing is answered until the operator is ``restarted``."""

    def __init__(self, at: int, *, carried_out: bool) -> None:
        super().__init__()
        self.writes: list[tuple[str, Key]] = []
        self.kill: Callable[[], object] = lambda: None
        self._at, self._carried_out = at, carried_out
        self._killed = False

    def restarted(self) -> None:
        self._killed = False

    async def _answers(self, *, write: bool) -> Callable[[], None]:
        after = await super()._answers(write=write)
        if self._killed:
            raise asyncio.CancelledError
        return after

    async def _write(self, verb: str, obj: Object, written: Callable[[Object | None], Object]) -> Object:
        meta = obj["metadata"]
        with self._cutting(verb, (obj["kind"], meta.get("namespace") or "", meta["name"])):
            return await super()._write(verb, obj, written)

    async def delete(self, kind: Kind, name: str, namespace: str | None = None, **options: Any) -> bool:
        with self._cutting("delete", (kind.kind, namespace or "", name)):
            return await super().delete(kind, name, namespace, **options)

    @contextmanager
    def _cutting(self, verb: str, index: Key) -> Iterator[None]:
        self.writes.append((verb, index))
        cut = len(self.writes) == self._at
        if cut and not self._carried_out:
            self._kill()
        yield
        if cut:
            self._kill()

    def _kill(self) -> NoReturn:
        self._killed = True
        self.kill()
        raise asyncio.CancelledError


class Life(Story):
    """A job that trains, is suspended and resumed, completes and is deleted. ``end``: its objects while it trained, its
    last status, and what was left of it. ``restarts``: how often the operator was killed and started again."""

    def __init__(self, at: int, *, carried_out: bool) -> None:
        self.server = CutServer(at, carried_out=carried_out)
        super().__init__(self.server)
        self.end: dict[str, Any] = {}
        self.restarts = 0
        self.server.kill = lambda: self._restarting.append(asyncio.create_task(self._restart()))
        self._restarting: list[asyncio.Task[None]] = []

    async def _restart(self) -> None:
        await self.hub.kill()
        self.server.restarted()
        self.hub = Hub(self.api, self.admin)
        self.restarts += 1

    async def comes(self, true: Callable[[], Any], what: str) -> None:
        for _ in range(PATIENCE):
            if true():
                return
            await self.passes(1)
        raise AssertionError(f"{what}: {self.job(NAME)}")

    def status(self) -> Object:
        return (self.job(NAME) or {}).get("status") or {}

    def reason(self) -> str:
        return str(find(self.status().get("conditions"), "Progressing").get("reason", ""))

    def round(self) -> int:
        return int((self.status().get("round") or {}).get("number", 0))

    async def play(self) -> None:
        self.submit(NAME, None)
        await self.comes(lambda: self.reason() == "Training" and self.round() == 1, "a round")
        height = {_plain(key): _asked(obj) for key, obj in self.api.objects.items() if key[0] not in UNOWNED_KINDS}
        self.edit(NAME, suspend=True)
        await self.comes(lambda: self.reason() == "Suspended" and not self.cluster.processes, "suspended")
        self.edit(NAME, suspend=False)
        await self.comes(lambda: self.reason() == "Complete", "complete")
        await self.comes(lambda: not self.cluster.processes, "its server gone")
        await self.comes(lambda: find(self.status()["conditions"], "ServerReady")["status"] == "False", "noticed")
        last = self.status()
        conditions = sorted((c["type"], c["status"], c["reason"]) for c in last["conditions"])
        told = {key: last[key] for key in ("round", "silos", "history")}
        self.api.delete_now(("FederatedJob", "default", NAME))
        await self.comes(lambda: self.job(NAME) is None, "deleted")
        await self.passes(5)
        left = sorted(_plain(key) for key in self.api.objects if key[0] not in UNOWNED_KINDS)
        await self.check_models()
        await self.hub.kill()
        self.end = {"height": height, "conditions": conditions, **told, "left": left}


def _plain(key: Key) -> tuple[str, str, str]:
    """Removes the job's uid from the model volume's name."""
    return key[0], key[1], key[2].split("-model-")[0]


def _asked(obj: Object) -> Any:
    """Returns the objects without keys, certificates, addresses and uids."""
    if obj["kind"] == "FederatedClient":
        return {key: value for key, value in obj["spec"].items() if key not in ("certificate", "job", "server")}
    if obj["kind"] == "StatefulSet":
        return obj["spec"]["replicas"]
    return sorted(obj.get("data") or obj.get("spec") or ())


def lived(at: int = 0, *, carried_out: bool = False) -> Life:
    """Plays a whole life in which the operator is killed at the write with the number ``at``; at 0, it never is."""
    lives = []

    async def played() -> None:
        lives.append(Life(at, carried_out=carried_out))
        await lives[0].play()

    run(played(), *CLOCKED)
    return lives[0]


@pytest.mark.parametrize("carried_out", [False, True])
def test_killed_at_every_write_of_a_jobs_life(carried_out: bool) -> None:
    """The two cases alternate, since a kill just after one write leaves the same state as one just before the next."""
    undisturbed = lived()
    writes = undisturbed.server.writes
    assert {kind for _, (kind, _, _) in writes} == WRITTEN
    for number in range(1 + carried_out, len(writes) + 1, 2):
        life = lived(number, carried_out=carried_out)
        assert life.restarts == 1
        assert life.end == undisturbed.end, f"killed at {number}, {life.server.writes[number - 1]}"
