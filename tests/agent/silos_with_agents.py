"""A job with silos without a cluster: a real API server, a real `umbel server`, and a real agent for each silo. The
test does the work of the hub's operator: it writes the FederatedClients and signs their certificates."""

import contextlib
import itertools
import json
import os
import shutil
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml
from api.operator_process import install
from cluster.two_clusters import TROUBLED, unasked
from commands import umbel
from ordinary_user import OrdinaryUser
from umbel_cluster.api import Api
from umbel_cluster.rest import UMBEL as UMBEL_API

from umbel.common.contracts.continued_job import JOB_VARIABLE, STATE_VARIABLE
from umbel.job import parse, resolve
from umbel.privacy.terms import JobTerms, needs_terms
from umbel.wire import pki

ROOT = Path(__file__).parents[2]
UMBEL = ROOT / ".venv/bin/umbel"
DIGITS = ROOT / "examples/digits"
APP_PATH = [str(DIGITS), str(TROUBLED)]
IMAGE = "registry.example.org/acme/example@sha256:" + "0" * 64
PATIENCE = 180.0
# A job that keeps running while a test disturbs its silos. It uses little CPU.
ENDLESS: dict[str, Any] = {
    "app": {"client": "troubled:app"},
    "preflight": False,
    "rounds": {"total": 100_000, "timeoutSeconds": 300},
    "evaluation": {"everyRounds": 0},
}
NUMBERS = itertools.count(1)

Object = dict[str, Any]


def until[T](true: Callable[[], T | None], what: str, told: Callable[[], str] = lambda: "") -> T:
    end = time.monotonic() + PATIENCE
    while not (found := true()):
        assert time.monotonic() < end, f"{what}: not within {PATIENCE:.0f} s\n{told()}"
        time.sleep(0.25)
    return found


@dataclass
class Agent:
    """One silo's agent. ``options``: for `umbel agent run`. ``within``: a prefix that execs the agent's command."""

    silo: str
    folder: Path
    site: Object
    options: list[str]
    environment: Mapping[str, str] = field(default_factory=dict)
    within: Sequence[str] = ()
    process: subprocess.Popen[bytes] | None = None

    @property
    def state_dir(self) -> Path:
        return self.folder / "state"

    def start(self) -> None:
        (self.folder / "site.yaml").write_text(yaml.safe_dump(self.site))
        access = [] if "--join" in self.options else ["--hub", self.folder / "hub.kubeconfig"]
        command = [UMBEL, "agent", "run", "--site", self.folder / "site.yaml", *access]
        command += ["--state-dir", self.state_dir, *self.options]
        with (self.folder / "agent.log").open("ab") as log:
            environment = {**os.environ, "SECRET_OF_THE_AGENT": "x", **self.environment}
            self.process = subprocess.Popen([*self.within, *map(str, command)], stderr=log, env=environment)

    def ask(self, *words: str) -> str:
        """Runs an `umbel agent` subcommand as the silo's administrator, and returns its output."""
        where = ["--site", self.folder / "site.yaml", "--state-dir", self.state_dir]
        backend = [option for option in self.options if option.startswith("--backend")]
        command = [*self.within, *map(str, (UMBEL, "agent", *words, *where, *backend))]
        environment = {**os.environ, **self.environment}
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, env=environment).stdout

    def end(self, number: signal.Signals = signal.SIGTERM) -> None:
        if self.process is not None:
            self.process.send_signal(number)
            self.process.wait()
            self.process = None

    def log(self) -> str:
        file = self.folder / "agent.log"
        return file.read_text()[-4000:] if file.exists() else ""

    def folders(self) -> list[Path]:
        clients = self.state_dir / "clients"
        return sorted(clients.iterdir()) if clients.exists() else []

    def client_folder(self) -> Path:
        return until(lambda: next(iter(self.folders()), None), "a client's folder", self.log)


class Federation:
    """One job. ``silos``: their names. ``example``: the folder with its manifest and code. ``spec``: replaces whole
    fields. The silos' data sets are called `<job>-<number>-of-<silos>`."""

    def __init__(self, api: Api, folder: Path, silos: list[str], /, *, example: Path = DIGITS, **spec: Any) -> None:
        self.api = api
        self.example = example
        self.job = str(yaml.safe_load((example / "job.yaml").read_text())["metadata"]["name"])
        self.folder = folder
        self.silos = silos
        self.uid = f"uid-{os.getpid()}-{next(NUMBERS)}"
        self.authority = pki.Authority.create(folder / "ca")
        self.agents: dict[str, Agent] = {}
        self._spec = spec
        self._server: subprocess.Popen[bytes] | None = None
        self._signed: dict[str, str] = {}
        self._earlier: Object = {}  # the name and the uid of the job that this one continues

    # ---- the hub

    def manifest(self) -> Object:
        job: Object = yaml.safe_load((self.example / "job.yaml").read_text())
        silos = [{"name": s, "dataset": f"{self.job}-{n}-of-{len(self.silos)}"} for n, s in enumerate(self.silos, 1)]
        job["metadata"] |= {"name": self.job, "namespace": "default"}
        spec = {**job["spec"], "silos": silos, **self._spec}
        job["spec"] = {name: part for name, part in spec.items() if part is not None}
        job["spec"]["app"] = {**job["spec"].get("app", {}), "image": IMAGE}
        return job

    def serve(self) -> None:
        """Starts the job's server, or restarts it."""
        folder = self.folder
        if not (folder / "tls").exists():
            identity = pki.server_id("umbel.local", "default", self.job)
            self.authority.issue(folder / "tls", identity, [pki.server_name(self.job, "default")])
        (folder / "job.yaml").write_text(yaml.safe_dump(self.manifest()))
        (folder / "endpoints.json").unlink(missing_ok=True)
        options = {
            "--job": folder / "job.yaml",
            "--state": folder / "server",
            "--uid": self.uid,
            "--listen": "grpcs://127.0.0.1:0",
            "--tls": folder / "tls",
            "--admin": "127.0.0.1:0",
            "--http": "127.0.0.1:0",
            "--endpoints": folder / "endpoints.json",
            "--path": self.example,
        }
        words = [*(str(part) for pair in options.items() for part in pair), "--path", str(TROUBLED)]
        earlier = {STATE_VARIABLE: str(folder / "earlier"), JOB_VARIABLE: self._earlier["uid"]} if self._earlier else {}
        with (folder / "server.log").open("ab") as log:
            command = [sys.executable, "-m", "umbel", "server", *words]
            self._server = subprocess.Popen(command, stderr=log, env=os.environ | earlier)
        until(lambda: (folder / "endpoints.json").exists(), "the server listens", self.server_log)

    def stop_server(self, number: signal.Signals) -> None:
        assert self._server is not None
        self._server.send_signal(number)
        self._server.wait(60)

    def continue_as(self, name: str, **spec: Any) -> None:
        """Deletes the job, whose server has exited, and becomes a new one that continues it."""
        for silo in self.agents:
            self.delete(silo)
        self._spec |= {"silos": self.manifest()["spec"]["silos"], "continueFrom": self.job, **spec}
        self._earlier = {"name": self.job, "uid": self.uid}
        self.job, self.uid = name, f"uid-{os.getpid()}-{next(NUMBERS)}"
        (self.folder / "server").rename(self.folder / "earlier")
        shutil.rmtree(self.folder / "tls")
        self.serve()
        for silo in self.agents:
            self.ask(silo, continues=self._earlier)

    @property
    def endpoints(self) -> Object:
        found: Object = json.loads((self.folder / "endpoints.json").read_text())
        return found

    def server_log(self) -> str:
        return (self.folder / "server.log").read_text()[-4000:]

    def server_exit(self) -> int | None:
        assert self._server is not None
        return self._server.poll()

    def rounds(self) -> int:
        """Returns the number of committed rounds."""
        return self._metric("fl_rounds_total{", '"committed"')

    def connected(self) -> int:
        """Returns the number of silos that have a session."""
        return self._metric("fl_silos{", '"connected"')

    def _metric(self, name: str, label: str) -> int:
        with urllib.request.urlopen(f"{self.endpoints['http']}/metrics", timeout=30) as answer:
            text = answer.read().decode()
        lines = [line for line in text.splitlines() if line.startswith(name) and label in line]
        return sum(int(float(line.rpartition(" ")[2])) for line in lines)

    def add(
        self,
        silo: str,
        site: Object,
        *options: str,
        environment: Mapping[str, str] | None = None,
        within: Sequence[str] = (),
        user: OrdinaryUser | None = None,
    ) -> Agent:
        """Registers a silo at the hub, writes its FederatedClient, and starts its agent."""
        folder = self.folder / silo
        folder.mkdir()
        (folder / "hub.kubeconfig").write_text(umbel("silo", "add", silo, "--kubeconfig", self.api.kubeconfig))
        (folder / "hub.kubeconfig").chmod(0o600)
        self.ask(silo)
        whole = {"silo": silo, "policy": unasked("registry.example.org/acme/*"), **site}
        agent = Agent(silo, folder, whole, list(options), environment or {}, within)
        if user is not None:
            user.give(folder, reachable=True)
            agent.within = user.prefix
        self.agents[silo] = agent
        agent.start()
        return agent

    def ask(self, silo: str, **spec: Any) -> None:
        """Writes the silo's FederatedClient. ``spec`` replaces whole fields."""
        job = resolve(parse(self.manifest()))
        entry = next(s for s in job.spec.silos if s.name == silo)
        whole = {
            "job": {"name": self.job, "namespace": "default", "uid": self.uid},
            "silo": silo,
            "desiredState": "Running",
            "trustDomain": "umbel.local",
            "app": {"image": IMAGE, "client": job.spec.app.client},
            "dataset": entry.dataset,
            "privacy": {"minCohort": job.spec.privacy.min_cohort, "minExamples": 11},
            "activeDeadlineSeconds": 86_400,
            "server": {"url": self.endpoints["federation"], "name": pki.server_name(self.job, "default")},
            "authorities": self.authority.bundle.decode(),
            **({"terms": JobTerms.of(job).text} if needs_terms(job) else {}),
            **spec,
        }
        obj = {
            "apiVersion": "umbel.dev/v1alpha1",
            "kind": "FederatedClient",
            "metadata": {"name": self.name(silo), "namespace": f"umbel-silo-{silo}"},
            "spec": whole,
        }
        self.api.kubectl("apply", "--server-side", "--force-conflicts", "-f", "-", input=json.dumps(obj))

    def name(self, silo: str) -> str:
        return f"{self.job}-{silo}-{self.uid[-1]}"

    def change(self, silo: str, **spec: Any) -> None:
        self.api.kubectl(
            *("patch", "fc", self.name(silo), "-n", f"umbel-silo-{silo}", "--type=merge"),
            *("-p", json.dumps({"spec": spec})),
        )

    def delete(self, silo: str) -> None:
        self.api.kubectl("delete", "fc", self.name(silo), "-n", f"umbel-silo-{silo}")

    def client(self, silo: str) -> Object:
        """Returns the FederatedClient from the hub, and signs its certificate if it asks for one."""
        path = f"{UMBEL_API}/namespaces/umbel-silo-{silo}/federatedclients/{self.name(silo)}"
        found = self.api.client.find(path)
        assert found is not None, path
        request = (found.get("status") or {}).get("certificateRequest") or ""
        if request and self._signed.get(silo) != request:
            uri = pki.silo_id("umbel.local", silo)
            pem = self.authority.sign_request(request.encode(), uri).decode()
            self.change(silo, certificate=pem)
            self._signed[silo] = request
        return found

    def condition(self, silo: str, type_: str) -> Object:
        conditions = (self.client(silo).get("status") or {}).get("conditions") or []
        return next((entry for entry in conditions if entry["type"] == type_), {})

    def await_condition(self, silo: str, type_: str, reason: str) -> Object:
        def there() -> Object | None:
            found = self.condition(silo, type_)
            return found if found.get("reason") == reason else None

        def told() -> str:
            return f"{self.condition(silo, type_)}\n{self.agents[silo].log()}"

        return until(there, f"{silo}: {type_} with {reason}", told)

    def close(self) -> None:
        for silo in self.agents:
            with contextlib.suppress(Exception):
                self.delete(silo)
        gone = time.monotonic() + 60
        for agent in self.agents.values():
            while running(agent.state_dir) and time.monotonic() < gone:
                time.sleep(0.1)
            agent.end()
            (agent.state_dir / "outlet.token").unlink(missing_ok=True)
        left = [pid for agent in self.agents.values() for pid in running(agent.state_dir)]
        for pid in left:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        if self._server is not None:
            self._server.kill()
            self._server.wait()


def running(state_dir: Path) -> list[int]:
    """Returns the numbers of the client processes whose command line contains this state directory."""
    found = []
    for path in Path("/proc").iterdir():
        with contextlib.suppress(OSError):
            words = (path / "cmdline").read_bytes().split(b"\0") if path.name.isdigit() else []
            if words and b"client" in words and any(str(state_dir).encode() in word for word in words):
                alive = (path / "stat").read_text().rpartition(")")[2].split()[0] not in "ZX"
                if alive and words[0] != b"/bin/sh":
                    found.append(int(path.name))
    return sorted(found)


def slurm_site(**more: Any) -> Object:
    shared = {"python": str(ROOT / ".venv/bin/python"), "appPath": APP_PATH}
    limits = {"timeLimitSeconds": 600, "termSeconds": 30, "pollSeconds": 2}
    return {"slurm": {"partition": "fl", **shared, **limits, **more}}


def process_site() -> Object:
    return {
        "process": {
            "python": str(ROOT / ".venv/bin/python"),
            "appPath": APP_PATH,
            "environment": {"OMP_NUM_THREADS": "1"},
        },
    }


@contextlib.contextmanager
def federation(
    api: Api, folder: Path, silos: list[str], /, *, example: Path = DIGITS, **spec: Any
) -> Iterator[Federation]:
    """Yields a federation, and ends all parts of its job afterwards."""
    install(api, [])
    found = Federation(api, folder, silos, example=example, **spec)
    try:
        found.serve()
        yield found
    finally:
        found.close()
