"""Runs clients as processes or containers on the agent's own machine."""

import asyncio
import os
import signal
import subprocess
import time
from collections.abc import Callable, Mapping
from pathlib import Path

from umbel.status import reasons
from umbel_operator.agent.backends.container import engine, runner
from umbel_operator.agent.backends.container.spec import SPEC
from umbel_operator.agent.backends.local import abandoned_snapshots, actions
from umbel_operator.agent.backends.local.disk_errors import reporting_disk_errors
from umbel_operator.agent.backends.process import launcher
from umbel_operator.agent.backends.process.process_client import (
    ProcessClient,
    SignalProcess,
    StartContainer,
    StartProcess,
)
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.storage.directory import LOG, ClientFolder, StateDirectory, rotate_large_log, write
from umbel_operator.agent.values.backend_error import BackendError
from umbel_operator.agent.values.client_records import Owner
from umbel_operator.agent.values.federatedclient import FederatedClient
from umbel_operator.agent.values.plan import ClientPlan
from umbel_operator.service import logs

POLL_SECONDS = 1.0


class ProcessBackend:
    """The backend that runs each client as a process or a container that outlives the agent.

    Args:
        directory: The state directory, whose lock the agent must hold.

    Attributes:
        outlet: HOST:PORT of the agent's outlet, or "" if clients connect to their servers directly.
    """

    name = "process"

    def __init__(self, directory: StateDirectory, environment: Mapping[str, str] | None = None) -> None:
        self.outlet = ""
        self._directory = directory
        self._agent_environment = os.environ if environment is None else environment
        self._children: list[subprocess.Popen[bytes]] = []

    async def observe(self, name: str, client: FederatedClient | None, site: SiteFile) -> ProcessClient:
        return await asyncio.to_thread(self._observe, name, client, site)

    async def execute(self, plan: ClientPlan) -> None:
        for action in plan.actions:
            await asyncio.to_thread(self._carry_out, action)

    async def known(self) -> set[str]:
        folders = await asyncio.to_thread(self._all_folders)
        return {content.owner.client for content in folders if not content.owner.retained}

    async def count_trials(self) -> int:
        with reporting_disk_errors():
            return len(await asyncio.to_thread(self._directory.running_trials))

    async def remove_abandoned_snapshots(self) -> None:
        with reporting_disk_errors():
            await asyncio.to_thread(abandoned_snapshots.remove_on_disk, self._directory.path)

    async def watch(self, changed: Callable[[str], None]) -> None:
        before: dict[str, object] = {}
        while True:
            now = await asyncio.to_thread(self._client_fingerprints)
            for name in now.keys() | before.keys():
                if now.get(name) != before.get(name):
                    changed(name)
            before = now
            await asyncio.sleep(POLL_SECONDS)

    # ---- called in threads

    def _observe(self, name: str, client: FederatedClient | None, site: SiteFile) -> ProcessClient:
        with reporting_disk_errors():
            folders = self._directory.of(name)
            states = {
                content.folder: launcher.observe(content.folder, content.start.token)
                for content in folders
                if content.start is not None
            }
        home = self._directory.folder(Owner.of(client)) if client is not None else None
        observed = ProcessClient(
            client,
            site,
            folders=folders,
            states=states,
            home=home,
            environment=self._agent_environment,
            now=time.time(),
            outlet=self.outlet,
        )
        observed.earlier_state = self._directory.state_of(client.continues if client is not None else None)
        return observed

    def _all_folders(self) -> list[ClientFolder]:
        with reporting_disk_errors():
            return self._directory.all()

    def _client_fingerprints(self) -> dict[str, object]:
        """Returns a fingerprint of each client's state, which changes whenever something happens to the client."""
        self._children = [child for child in self._children if child.poll() is None]
        fingerprints: dict[str, object] = {}
        for content in self._all_folders():
            rotate_large_log(content.folder / LOG)
            # A client can also have the folders of earlier jobs, so each is added to what it has so far.
            fingerprints[content.owner.client] = (fingerprints.get(content.owner.client), _fingerprint(content))
        return fingerprints

    def _carry_out(self, action: object) -> None:
        with reporting_disk_errors():
            match action:
                case StartProcess(folder, start, command, environment):
                    launcher.forget_last_start(folder)
                    actions.record_start(folder, start)
                    self._children.append(launcher.start(folder, start.token, command, environment))
                    logs.info("started a client", name=folder.name)
                case StartContainer(folder, start, container):
                    launcher.forget_last_start(folder)
                    actions.record_start(folder, start)
                    write(folder / SPEC, container.text())
                    # The engine needs the agent's environment. The container gets none of it.
                    child = launcher.start(folder, start.token, runner.command(folder), self._agent_environment)
                    self._children.append(child)
                    logs.info("started a client in a container", name=folder.name)
                case SignalProcess(folder, token, signal.SIGKILL):
                    launcher.kill(folder, token)
                    _remove_container(folder)
                    logs.info("stopping a client", name=folder.name, reason="SIGKILL")
                case SignalProcess(folder, token):
                    launcher.stop(folder, token)
                    logs.info("stopping a client", name=folder.name, reason="SIGTERM")
                case _:
                    actions.carry_out(action)


def _remove_container(folder: Path) -> None:
    try:
        engine.remove_container(folder)
    except engine.EngineError as error:
        logs.warning("failed to remove a container", name=folder.name, error=str(error))
        raise BackendError(
            reasons.CONTAINER_ENGINE_UNUSABLE, "the silo's container engine is not responding", temporary=True
        ) from None


def _fingerprint(content: ClientFolder) -> object:
    """Returns the fingerprint of one client. If its folder cannot be read, the client's next reconcile reports that."""
    try:
        process = launcher.read_fingerprint(content.folder, content.start.token) if content.start is not None else None
    except OSError:
        return None
    return content.fault is None, content.report, content.start, content.state_id, process
