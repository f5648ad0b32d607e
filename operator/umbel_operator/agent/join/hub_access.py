"""Finds the access to the hub when an agent starts.

A silo that was added by hand has a kubeconfig. A silo that was invited joins with its bundle once, and from then on
uses what the hub has given it.
"""

import asyncio
import contextlib
import os
import time
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from umbel.common.backoff import Backoff
from umbel.common.files import write_private
from umbel.errors import CliError
from umbel_operator import kube
from umbel_operator.agent.backends.selection import OpenBackend, route_fault
from umbel_operator.agent.decisions import joining
from umbel_operator.agent.decisions.joining import AlreadyRemoved, HubMembership, JoinError
from umbel_operator.agent.join import client, credentials, rejoining
from umbel_operator.agent.join.credentials import HubCredentials, RenewedToken, TokenSource
from umbel_operator.agent.join.joined_token import JoinedToken
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.storage.directory import StateDirectory
from umbel_operator.agent.storage.membership import FileStore, MembershipStore
from umbel_operator.api.joining import Bundle, BundleError, is_entrance, read_bundle
from umbel_operator.service import logs
from umbel_operator.tunnel import password_guard

HUB_NOTE = "hub-file"  # in the state directory: the path of --hub, for `umbel agent check`
START_SECONDS = 10.0
LEFT_SECONDS = 10.0  # how often a removed silo checks for a new bundle


@dataclass(frozen=True, slots=True)
class HubOptions:
    """The options of ``umbel agent run`` that say how to reach the hub.

    Attributes:
        kubeconfig: For a silo that was added by hand.
        bundle: For a silo that was invited.
        secret: The name of a Secret in the silo's cluster that stores the access.
    """

    kubeconfig: Path | None = None
    bundle: Path | None = None
    secret: str = ""


async def join_once(store: FileStore, bundle: Bundle) -> HubMembership:
    """Joins the hub that made the bundle, also with a new bundle after an earlier one. Raises JoinError, and
    DirectoryError while an agent runs."""
    password_guard.install(store.proxy_notes())
    stored = await store.load()
    joined = stored if stored is not None and stored.joined else None
    if joined is not None and not joining.may_replace(joined, bundle):
        conflict = joining.another_hub(joined, bundle, store.where)
        raise JoinError(conflict or f"silo {joined.silo} has already joined ({store.path}); run its agent")
    membership = joining.decide(None if joined else stored, bundle, None)
    with contextlib.closing(StateDirectory(store.path.parent)) as state:
        state.hold()
        if joined is None:
            await store.save(membership)  # if the answer is lost, the agent can ask again with the same key
        else:
            membership = await rejoining.candidate(store, bundle)
        admitted = await client.join(membership, bundle.token, time.time())
        rejoining.discard_key_files(state)
        await store.save(admitted)
        await store.candidate().clear()
    return admitted


class HubAccess:
    """The access of one agent to its hub, for as long as the agent's process runs."""

    def __init__(self, options: HubOptions, place: OpenBackend, site: SiteFile) -> None:
        self._options = options
        self._place = place
        self._site = site
        self._bundles: rejoining.BundleFile | None = None
        self._store = place.storage.membership

    async def open(self) -> tuple[HubCredentials, TokenSource]:
        """Returns the silo's credentials for the hub, and what renews them. Raises CliError or AccessError."""
        options = self._options
        place = self._place
        if place.directory is not None:
            _note_hub_file(place.directory.path, options.kubeconfig)
        if options.kubeconfig is not None:
            hub_credentials = HubCredentials(options.kubeconfig)
            if place.silo is not None and options.secret:
                await _fetch_kubeconfig(place.silo, place.namespace, options.secret, hub_credentials)
            return hub_credentials, RenewedToken(hub_credentials, place.silo, place.namespace, options.secret)
        password_guard.install(self._store.proxy_notes(), of_agent=True)
        pauses = Backoff(first=1.0, longest=60.0)
        while True:
            in_pod = place.silo is not None
            membership = await _load_or_join(self._store, options.bundle, self._site.silo, self._adopt, in_pod=in_pod)
            self._bundles = rejoining.BundleFile(options.bundle, membership, self._store)
            await self._bundles.look()
            uses_entrance = is_entrance(membership.url)
            if self._bundles.accepted is not None:
                await self._adopt(self._bundles.accepted)
            elif self._bundles.waiting() and (fault := route_fault(self._site, through_entrance=uses_entrance)):
                logs.warning("the agent cannot start until the hub accepts its bundle", error=fault)
                await asyncio.sleep(pauses.next())
            else:
                hub_credentials = HubCredentials(None)
                return hub_credentials, JoinedToken(membership, self._store, hub_credentials)

    async def run(self, agent: Coroutine[Any, Any, None]) -> bool:
        """Runs the agent. Returns True if it was stopped because the silo has joined with a new bundle."""
        if self._bundles is None:
            await agent
            return False
        await self._bundles.watch_during(agent)
        if self._bundles.accepted is not None:
            await self._adopt(self._bundles.accepted)
        return self._bundles.accepted is not None

    async def _adopt(self, membership: HubMembership) -> None:
        """Stores a new membership, but only once no client has a key from the time before it."""
        with contextlib.closing(HubCredentials(None)) as hub_credentials:
            hub_credentials.adopt(membership.kubeconfig)
            self._place.belongs_to(hub_credentials.read())  # the clients of another hub are left alone
        await rejoining.discard_client_keys(self._place.backend, self._site)
        pauses = Backoff(first=1.0, longest=60.0)
        while True:
            try:
                await self._store.save(membership)
                await self._store.candidate().clear()
                return logs.info("the silo has joined the hub", silo=membership.silo)
            except kube.ApiError as error:
                logs.warning("the Secret with the silo's membership was not written", error=str(error))
            await asyncio.sleep(pauses.next())


def _note_hub_file(folder: Path, kubeconfig: Path | None) -> None:
    with contextlib.suppress(OSError):  # without the note, the check asks for --hub
        if kubeconfig is None:
            (folder / HUB_NOTE).unlink()
        else:
            write_private(folder / HUB_NOTE, bytes(kubeconfig.absolute()))


def noted_hub_file(folder: Path) -> Path | None:
    try:
        return Path(os.fsdecode((folder / HUB_NOTE).read_bytes()))
    except OSError:
        return None


async def _load_or_join(
    store: MembershipStore,
    bundle_path: Path | None,
    silo: str,
    adopt: Callable[[HubMembership], Awaitable[None]],
    *,
    in_pod: bool,
) -> HubMembership:
    """Returns the stored membership, or joins with the bundle. It tries again while a fault may pass by itself.

    In a pod it also waits for a new bundle after the silo was removed, because a pod that ends would only be restarted.
    """
    pauses = Backoff(first=1.0, longest=60.0)
    logged_error = ""
    while True:
        try:
            stored = await store.load()
            if stored is not None and stored.joined:
                _warn_of_another_hub(stored, bundle_path, store)
            bundle = _needed_bundle(bundle_path, stored, in_pod)
            membership = joining.decide(stored, bundle, silo)
            if bundle is None or membership.joined:
                return membership
            if stored is not None and stored.removed:  # the agent before this one may have tried the bundle
                membership = await rejoining.candidate(store, bundle)
            await store.save(membership)  # if the answer is lost, the agent can ask again with the same key
            admitted = await client.join(membership, bundle.token, time.time())
            await adopt(admitted)
            return admitted
        except AlreadyRemoved as error:
            if not in_pod:
                raise CliError(str(error)) from None
            if str(error) != logged_error:
                logged_error = str(error)
                logs.warning("the agent is idle: the silo is not a member of a hub", error=logged_error)
            await asyncio.sleep(LEFT_SECONDS)
            continue
        except JoinError as error:
            if not error.temporary:
                raise CliError(str(error)) from None
            logs.warning("the silo has not joined yet", error=str(error))
        except kube.ApiError as error:
            logs.warning("the Secret with the silo's membership was not read or written", error=str(error))
        await asyncio.sleep(pauses.next())


def _needed_bundle(path: Path | None, stored: HubMembership | None, in_pod: bool) -> Bundle | None:
    """Returns the bundle if it is needed. Raises CliError if it cannot be read."""
    if path is None or (stored is not None and stored.joined):
        return None
    if in_pod and stored is not None and stored.removed and not path.exists():
        return None  # the bundle was deleted after its use
    return _load_bundle(path)


def _warn_of_another_hub(stored: HubMembership, path: Path | None, store: MembershipStore) -> None:
    """Warns if the bundle is from another hub, whose administrator would otherwise wait for the silo in vain."""
    with contextlib.suppress(BundleError):  # a silo that has joined needs no bundle
        if path is None:
            return
        bundle = read_bundle(path)
        if joining.may_replace(stored, bundle):
            return
        conflict = joining.another_hub(stored, bundle, store.where)
        if conflict is not None:
            logs.warning("the bundle is for another hub", silo=stored.silo, error=conflict)


def _load_bundle(path: Path) -> Bundle:
    try:
        return read_bundle(path)
    except BundleError as error:
        raise CliError(str(error)) from None


async def _fetch_kubeconfig(silo: kube.Kube, namespace: str, secret: str, hub_credentials: HubCredentials) -> None:
    """Tries for some seconds to read the Secret, because the kubeconfig of --hub may be out of date."""
    for _ in range(int(START_SECONDS)):
        try:
            await credentials.fetch(silo, namespace, secret, hub_credentials)
            return
        except kube.ApiError as error:
            logs.warning("the Secret with the kubeconfig was not read", name=secret, error=str(error))
        await asyncio.sleep(1)
