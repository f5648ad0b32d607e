"""Stands in for the kubelet of a hub without a node: runs each server's pod as a process, as the operator has described
it. Volumes become folders, and the server listens at its Services' addresses, which are on loopback."""

import asyncio
import contextlib
import os
import re
import subprocess
import sys
import threading
import time
from base64 import b64decode
from collections.abc import AsyncIterator, Iterator, Mapping
from pathlib import Path

from umbel_cluster.api import Api
from umbel_cluster.tools import ClusterError

from umbel.common.contracts import exit_codes
from umbel_operator.api.conditions import timestamp
from umbel_operator.kube import volume_reader

from .backend import CODE
from .table import Object

DEFAULT = "/api/v1/namespaces/default"
BACK_OFF_SECONDS = 10
EVERY_ADDRESS = re.compile(r"0\.0\.0\.0|\[::\]")


class ServerPod:
    def __init__(self, api: Api, pod: Object, folder: Path, images: Mapping[str, str]) -> None:
        self.job = pod["metadata"]["labels"]["umbel.dev/job"]
        self._api = api
        self._pod = pod
        self._folder = folder
        (self._container,) = pod["spec"]["containers"]
        self._python_path = images.get(self._container["image"], str(CODE))
        volumes = {volume["name"]: self._volume(volume) for volume in pod["spec"]["volumes"]}
        self._mounts = {mount["mountPath"]: volumes[mount["name"]] for mount in self._container["volumeMounts"]}
        self.admin_address = self._get(f"services/{self.job}-admin")["spec"]["clusterIP"]
        self._address = self._get(f"services/{self.job}-server")["spec"]["clusterIP"]
        self.restarts = 0
        self._restart_at: float | None = None
        self._start({})

    def _get(self, path: str) -> Object:
        found = self._api.client.find(f"{DEFAULT}/{path}")
        if found is None:
            raise LookupError(path)
        return found

    def _volume(self, volume: Object) -> Path:
        claim = volume.get("persistentVolumeClaim", {}).get("claimName")
        folder = self._folder / (claim or f"{self.job}-{volume['name']}")
        folder.mkdir(exist_ok=True)
        if "configMap" in volume:
            for name, text in self._get(f"configmaps/{volume['configMap']['name']}")["data"].items():
                (folder / name).write_text(text)
        if "secret" in volume:
            for name, text in self._get(f"secrets/{volume['secret']['secretName']}")["data"].items():
                (folder / name).write_bytes(b64decode(text))
        return folder

    def _here(self, word: str) -> str:
        for path, folder in self._mounts.items():
            if word.startswith(path):
                return str(folder) + word.removeprefix(path)
        return EVERY_ADDRESS.sub(self._address if "://" in word else self.admin_address, word)

    def _start(self, last_state: Object) -> None:
        command = [sys.executable, "-m", *self._container["command"], *map(self._here, self._container["args"])]
        variables = {variable["name"]: self._here(variable["value"]) for variable in self._container["env"]}
        variables |= {"PATH": os.environ["PATH"], "PYTHONPATH": self._python_path}
        with (self._folder / f"{self.job}.log").open("ab") as log:
            self._log_start = log.tell()  # a kubelet reports the log of only one container
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=log, env=variables, cwd=CODE)
        self._report({"running": {"startedAt": timestamp(time.time())}}, last_state)

    def restart_if_ended(self) -> None:
        if self.process.poll() is None:
            return
        end = {"exitCode": self.process.returncode, "finishedAt": timestamp(time.time())}
        if self.process.returncode == exit_codes.MISCONFIGURED:  # a restart would end alike, so a kubelet backs off
            end["message"] = (self._folder / f"{self.job}.log").read_bytes()[self._log_start :].decode()[-2048:]
            if self._restart_at is None:
                self._restart_at = time.monotonic() + BACK_OFF_SECONDS
                self._report({"terminated": end}, {})
            if time.monotonic() < self._restart_at:
                return
        self._restart_at = None
        self.restarts += 1
        self._start({"terminated": end})

    def _report(self, state: Object, last_state: Object) -> None:
        container = {"name": "server", "image": "none", "imageID": "", "ready": True, "restartCount": self.restarts}
        status = {"phase": "Running", "containerStatuses": [container | {"state": state, "lastState": last_state}]}
        self._api.client.status("PATCH", f"{DEFAULT}/pods/{self._pod['metadata']['name']}/status", {"status": status})

    def end(self) -> None:
        self.process.kill()
        self.process.wait()


@contextlib.contextmanager
def running_servers(api: Api, folder: Path, images: Mapping[str, str] | None = None) -> Iterator[dict[str, ServerPod]]:
    """Yields the pods that run at each moment, by their uids. ``images``: the PYTHONPATH that stands for each."""
    running: dict[str, ServerPod] = {}
    done = threading.Event()

    def follow() -> None:
        while not done.wait(0.2):
            try:
                wanted = {pod["metadata"]["uid"]: pod for pod in api.client.listed(f"{DEFAULT}/pods")}
            except ClusterError:  # pods run on while the API server restarts
                continue
            for uid in running.keys() - wanted.keys():
                running.pop(uid).end()
            for uid in wanted.keys() - running.keys():
                with contextlib.suppress(LookupError):  # a kubelet waits for what a pod needs
                    running[uid] = ServerPod(api, wanted[uid], folder, images or {})
            for pod in running.values():
                pod.restart_if_ended()

    folder.mkdir()
    thread = threading.Thread(target=follow)
    thread.start()
    try:
        yield running
    finally:
        done.set()
        thread.join()
        for pod in running.values():
            pod.end()


@contextlib.asynccontextmanager
async def read_volume_folder(
    folder: Path, _: object, claim: volume_reader.VolumeClaim, command: list[str]
) -> AsyncIterator[AsyncIterator[bytes]]:
    """Stands in for `volume_reader.output`, which needs a node. ``folder``: that of `running_servers`."""
    words = [word.replace(volume_reader.ROOT + "/", f"{folder}/{claim.name}/") for word in command]
    program = sys.executable if words[0] == "python3" else words[0]
    process = await asyncio.create_subprocess_exec(program, *words[1:], stdout=asyncio.subprocess.PIPE)
    printed, _ = await process.communicate()
    assert process.returncode == 0

    async def output() -> AsyncIterator[bytes]:
        yield printed

    yield output()
