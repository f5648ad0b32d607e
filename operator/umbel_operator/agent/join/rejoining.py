"""Lets an agent that has already joined switch to a new join bundle.

Rolling back a manifest restores an old bundle, and only the hub can tell an old bundle from a new bundle. So the agent
tries the bundle, and keeps its membership unless the hub accepts. A silo may be invited again because its keys were
stolen, so its clients get new keys too. Their state is kept.
"""

import asyncio
import contextlib
import time
from collections.abc import Coroutine
from dataclasses import replace
from pathlib import Path
from typing import Any

from umbel_operator import kube
from umbel_operator.agent.backends.base import Backend
from umbel_operator.agent.decisions import joining
from umbel_operator.agent.decisions.joining import HubMembership, JoinError
from umbel_operator.agent.decisions.reconcile import plan_stop
from umbel_operator.agent.join import client
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.storage import directory
from umbel_operator.agent.storage.membership import MembershipStore
from umbel_operator.agent.values.backend_error import BackendError
from umbel_operator.agent.values.managed_client import GOING_SECONDS
from umbel_operator.api.joining import Bundle, BundleError, read_bundle
from umbel_operator.service import logs

POLL_SECONDS = 10.0


async def candidate(store: MembershipStore, bundle: Bundle) -> HubMembership:
    """Returns the membership with which the bundle is tried. The hub takes only one key for a bundle, so it is stored
    first: the agent may be stopped before it has stored the answer, as when Helm brings the bundle and a new pod at
    once. Raises JoinError or ApiError."""
    new = joining.decide(None, bundle, None)
    with contextlib.suppress(JoinError):  # a damaged one is replaced
        tried = await store.candidate().load()
        if tried is not None and tried.token_hash == new.token_hash:
            return replace(new, key=tried.key)
    await store.candidate().save(new)
    return new


class BundleFile:
    """The file of ``--join``, which may be replaced while the agent runs.

    Attributes:
        accepted: The new membership, once the hub has accepted a bundle.
    """

    def __init__(self, path: Path | None, membership: HubMembership, store: MembershipStore) -> None:
        self._path = path
        self._membership = membership
        self._store = store
        self._refused: set[Bundle] = set()
        self.accepted: HubMembership | None = None

    async def watch_during(self, work: Coroutine[Any, Any, None]) -> None:
        """Runs ``work`` until it ends, or until the hub has accepted a new bundle."""
        working = asyncio.ensure_future(work)
        try:
            while self.accepted is None:
                await asyncio.wait([working], timeout=POLL_SECONDS)
                await self.look()
                if working.done():
                    return working.result()
        finally:
            working.cancel()
            await asyncio.gather(working, return_exceptions=True)

    async def look(self) -> None:
        bundle = self.waiting()
        if bundle is None:
            return
        try:
            self.accepted = await client.join(await candidate(self._store, bundle), bundle.token, time.time())
        except kube.ApiError as error:
            logs.warning("the Secret with the silo's membership was not read or written", error=str(error))
        except JoinError as error:
            logs.warning("the new bundle was not accepted; the silo keeps its present membership", error=str(error))
            if not error.temporary:
                self._refused.add(bundle)

    def waiting(self) -> Bundle | None:
        """Returns the file's bundle if it is a new one that the hub has not refused."""
        bundle = self._read()
        if bundle is None or bundle in self._refused or not joining.may_replace(self._membership, bundle):
            return None
        return bundle

    def _read(self) -> Bundle | None:
        try:
            return None if self._path is None else read_bundle(self._path)
        except BundleError:  # a silo that has joined needs no bundle
            return None


async def discard_client_keys(backend: Backend, site: SiteFile) -> None:
    """Returns when all clients are stopped and their keys are deleted."""
    while True:
        with contextlib.suppress(BackendError):  # the backend has logged it
            plans = [plan_stop(await backend.observe(name, None, site)) for name in await backend.known()]
            for plan in plans:
                await backend.execute(plan)
            if all(plan.again is None for plan in plans):
                return
        await asyncio.sleep(GOING_SECONDS)


def discard_key_files(state: directory.StateDirectory) -> None:
    """Deletes the keys of the clients outside pods. Raises JoinError."""
    try:
        for client_folder in state.all():
            directory.remove_secrets(client_folder.folder)
    except OSError as error:
        raise JoinError(f"{error.filename}: a client's key cannot be deleted ({error.strerror})") from None
