"""A job whose server and silos are of different releases, each started by its own command."""

import json
import socket
import ssl
import subprocess
import urllib.request
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml
from process.harness import Processes, wait_for
from safetensors.numpy import load_file

from umbel.tensors.layout import Array
from umbel.wire import pki
from umbel.wire.credentials import Credentials

NAMESPACE, JOB = "research", "mixed"
SERVER_NAME = pki.server_name(JOB, NAMESPACE)


@dataclass(frozen=True)
class Result:
    """What a federation leaves behind. ``metrics``: the names in /metrics, each with the names of its labels.
    ``finished``: what the client's method of that name wrote in each silo."""

    metrics: frozenset[str]
    status: Mapping[str, Any]
    history: list[dict[str, Any]]
    models: dict[str, dict[str, Array]]
    finished: dict[str, str]


class Federation:
    """``runtimes``: where the package `umbel` of the server and of each silo lies; None is today's."""

    def __init__(self, processes: Processes, folder: Path, clients: Path, runtimes: Mapping[str, Path | None]) -> None:
        self._processes, self._folder, self._clients, self._runtimes = processes, folder, clients, runtimes
        self._state = folder / "server"
        self._started: dict[str, subprocess.Popen[str]] = {}
        authority = pki.Authority.create(folder / "ca")
        authority.issue(folder / "tls/server", pki.server_id(pki.TRUST_DOMAIN, NAMESPACE, JOB), [SERVER_NAME])
        self._observer = authority.issue(folder / "tls/observer", pki.observer_id(pki.TRUST_DOMAIN))
        for silo in self._silos:
            authority.issue(folder / "tls" / silo, pki.silo_id(pki.TRUST_DOMAIN, silo))

    @property
    def _silos(self) -> list[str]:
        return [name for name in self._runtimes if name != "server"]

    def start(self, listen: str = "grpcs://127.0.0.1:0") -> None:
        self._start(
            "server",
            *("--job", self._clients / "job.yaml", "--uid", "one", "--endpoints", self._folder / "endpoints.json"),
            *("--listen", listen, "--admin", "127.0.0.1:0", "--http", "127.0.0.1:0"),
            *("--observer", pki.observer_id(pki.TRUST_DOMAIN)),
        )

    def kill_and_restart_server(self) -> None:
        address = self._endpoints()["federation"]
        self._started["server"].kill()
        self._started["server"].wait()
        (self._folder / "endpoints.json").unlink()
        self.start(address)

    def join(self) -> None:
        """Start the silos, once the server is ready."""
        for silo in self._silos:
            self._start_silo(silo)

    def restart_ended_silo(self, silo: str) -> None:
        """With --report, as under an agent, the client first asks the server which job this is."""
        self._started[silo].wait()
        self._start_silo(silo, "--report", self._folder / "ended.json")

    def upgrade(self, name: str) -> None:
        """Gives the server or a silo today's release at its next start."""
        self._runtimes = {**self._runtimes, name: None}

    def _start_silo(self, silo: str, *options: str | Path) -> None:
        datasets = {entry["name"]: entry["dataset"] for entry in self._job["spec"]["silos"]}
        self._start(
            silo,
            *("--server", self._endpoints()["federation"], "--server-name", SERVER_NAME),
            *("--client", self._job["spec"]["app"]["client"], "--silo", silo, "--dataset", datasets[silo]),
            *options,
        )

    def exit_code(self, name: str) -> int:
        return self._started[name].wait()

    def _start(self, name: str, *options: str | Path) -> None:
        runtime = self._runtimes[name]
        self._started[name] = self._processes.start(
            [
                *("server" if name == "server" else "client", "--tls", self._folder / "tls" / name),
                *("--state", self._folder / name, "--path", self._clients, *options),
            ],
            environment={"PYTHONPATH": str(runtime)} if runtime else None,
            output=self._folder / f"{name}.log",
            cwd=self._folder,
        )

    @property
    def _job(self) -> Any:
        return yaml.safe_load((self._clients / "job.yaml").read_text())

    def _endpoints(self) -> dict[str, Any]:
        file = self._folder / "endpoints.json"
        self._wait_for([file])
        return json.loads(file.read_text())  # type: ignore[no-any-return]

    def _wait_for(self, files: Collection[Path]) -> None:
        try:
            wait_for(lambda: all(path.exists() for path in files), f"{', '.join(map(str, files))}")
        except AssertionError as error:
            logs = [f"{log.name}:\n{log.read_text()[-2000:]}" for log in self._folder.glob("*.log")]
            raise AssertionError("\n".join([str(error), *logs])) from None

    def result(self) -> Result:
        """Wait for the end. The server waits until its last status was read, so /metrics is read before that."""
        models = {silo: self._folder / silo / "model.safetensors" for silo in self._silos}
        finished = {silo: self._folder / silo / "finished" for silo in self._silos}
        self._wait_for([*models.values(), *finished.values()])
        with urllib.request.urlopen(f"{self._endpoints()['http']}/metrics", timeout=10) as response:
            metrics = names(response.read().decode())
        status = read_status(self._endpoints()["admin"], self._observer)
        history = [json.loads(line) for line in (self._state / "history.jsonl").read_text().splitlines()]
        return Result(
            metrics,
            status,
            history,
            {silo: load_file(path) for silo, path in models.items()},
            {silo: path.read_text() for silo, path in finished.items()},
        )


def names(exposition: str) -> frozenset[str]:
    """``fl_round{fl_job,fl_namespace}`` for each sample of a text in Prometheus' format."""
    found = set()
    for line in exposition.splitlines():
        if not line.startswith("#"):
            name, _, labels = line.rpartition(" ")[0].partition("{")
            found.add(name + "{" + ",".join(sorted(part.split("=")[0] for part in labels[:-1].split('",'))) + "}")
    return frozenset(found)


def read_status(admin: str, credentials: Credentials) -> dict[str, Any]:
    context = ssl.create_default_context(cafile=credentials.authorities)
    context.load_cert_chain(credentials.certificate, credentials.key)
    host, _, port = admin.removeprefix("https://").rpartition(":")
    with (
        socket.create_connection((host, int(port)), timeout=10) as plain,
        context.wrap_socket(plain, server_hostname=SERVER_NAME) as secured,
    ):
        secured.sendall(f"GET /status HTTP/1.0\r\nHost: {host}\r\n\r\n".encode())
        said = b"".join(iter(lambda: secured.recv(65536), b""))
    return json.loads(said.partition(b"\r\n\r\n")[2])  # type: ignore[no-any-return]
