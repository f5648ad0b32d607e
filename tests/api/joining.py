"""A hub whose operator lets silos join, and the silos' agents, with one API server."""

import asyncio
import dataclasses
import json
import re
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import yaml
from agent.ordinary import ORDINARY
from cluster.two_clusters import unasked
from commands import umbel
from umbel_cluster.api import Api
from umbel_cluster.ports import free_port
from umbel_cluster.rest import UMBEL as UMBEL_API

from umbel_operator.agent.decisions import joining as decisions
from umbel_operator.agent.decisions.joining import HubMembership
from umbel_operator.agent.join import client
from umbel_operator.api import joining

from .operator_process import ROOT, UMBEL, until

IMAGE = "registry.example.org/acme/digits@sha256:" + "0" * 64


class Hub:
    """An operator with the permissions that the chart gives it."""

    def __init__(self, api: Api, folder: Path) -> None:
        self.api = api
        self.folder = folder
        self.join_url = ""
        self.http = ""
        self.entrance = ""  # the URL that invitations are to have, if it has an entrance
        self._process: subprocess.Popen[bytes] | None = None

    def start(self, join: int = 0, *more: str) -> None:
        join, http = join or free_port(), free_port()
        self.join_url, self.http = f"https://127.0.0.1:{join}", f"http://127.0.0.1:{http}"
        kubeconfig = self.api.kubeconfig_for("umbel-system", "umbel-operator")
        words = ["--kubeconfig", kubeconfig, "--http", f"127.0.0.1:{http}", "--join", f"127.0.0.1:{join}"]
        with (self.folder / "operator.log").open("ab") as log:
            self._process = subprocess.Popen([UMBEL, "hub", "run", *map(str, words), *more], stderr=log)
        until(lambda: self._tells(), "the operator tells where to join", told=self.log)

    def _tells(self) -> bool:
        return (self.entrance or self.join_url) in str(
            self.api.client.find("/api/v1/namespaces/umbel-system/configmaps/umbel-join")
        )

    def stop(self) -> None:
        if self._process is not None:
            self._process.send_signal(signal.SIGTERM)
            self._process.wait(60)
            self._process = None

    def log(self) -> str:
        return (self.folder / "operator.log").read_text()[-4000:]

    def umbel(self, *words: Any, fails: bool = False) -> str:
        """Runs a command of the hub's administrator and returns its output, or with ``fails`` its error."""
        return umbel(*words, "--kubeconfig", self.api.kubeconfig, fails=fails)

    def invite(self, silo: str, *words: str) -> Path:
        path = self.folder / f"{silo}.bundle.yaml"
        self.umbel("silo", "invite", silo, "-o", path, *words)
        return path

    def silo(self, name: str) -> dict[str, Any]:
        found = self.api.client.find(f"{UMBEL_API}/silos/{name}")
        assert found is not None, f"there is no silo {name}"
        return found

    def condition(self, silo: str, type_: str) -> dict[str, Any]:
        conditions = (self.silo(silo).get("status") or {}).get("conditions") or ()
        return next((entry for entry in conditions if entry["type"] == type_), {})

    def outcomes(self, metrics: str) -> dict[str, float]:
        """Returns how many requests the join service has answered, by outcome."""
        found = re.findall(r'fl_join_requests_total\{outcome="(\w+)"\} ([\d.]+)', metrics)
        return {outcome: float(number) for outcome, number in found if float(number)}


class Agent:
    """An agent that an ordinary user runs. ``state``: its folder. Its backend runs processes, but these tests start
    none."""

    def __init__(self, silo: str, folder: Path) -> None:
        self.silo = silo
        self.folder = folder / f"agent-{silo}"
        self.folder.mkdir(exist_ok=True)
        self.state = self.folder / "state"
        self.python = str(ROOT / ".venv/bin/python")  # its clients run with this Python
        self.process: subprocess.Popen[bytes] | None = None

    @property
    def membership(self) -> dict[str, Any]:
        return dict(json.loads((self.state / "membership.json").read_text()))

    def rewrite(self, **changes: Any) -> None:
        (self.state / "membership.json").write_text(json.dumps({**self.membership, **changes}))

    def join(self, bundle: Path, *, fails: bool = False, environment: dict[str, str] | None = None) -> str:
        command = [*ORDINARY, UMBEL, "agent", "join", bundle, "--state-dir", self.state]
        done = subprocess.run([*map(str, command)], capture_output=True, text=True, timeout=300, env=environment)
        assert (done.returncode != 0) == fails, done.stdout + done.stderr
        assert "Traceback" not in done.stderr
        return done.stderr if fails else done.stdout

    def kubeconfig(self) -> Path:
        path = self.folder / "kubeconfig"
        path.write_text(self.membership["kubeconfig"])
        return path

    def start(self, *words: Any) -> None:
        process = {"python": self.python}
        self._run(
            {"datasets": {"digits": {"path": str(ROOT)}}, "process": process},
            "process",
            "--state-dir",
            self.state,
            *words,
        )

    def start_as_in_a_pod(self, cluster: Path, bundle: Path, *words: Any, **site: Any) -> None:
        """Starts the agent with a Secret in a namespace of the silo's cluster. ``site``: sections of its site file."""
        where = ("--kubeconfig", cluster, "--namespace", self.silo, "--hub-secret", "membership")
        own = {"datasets": {"digits": {"volumeClaim": "digits"}}, **site}
        self._run(own, "kubernetes", *where, "--join", bundle, *words)

    def _run(self, more: dict[str, Any], *words: Any) -> None:
        site = {"silo": self.silo, "policy": unasked("registry.*/*"), "retainState": False, **more}
        (self.folder / "site.yaml").write_text(yaml.safe_dump(site))
        command = [*ORDINARY, UMBEL, "agent", "run", "--site", self.folder / "site.yaml", "--backend", *words]
        with (self.folder / "agent.log").open("ab") as log:
            self.process = subprocess.Popen([*map(str, command)], stderr=log)

    def log(self) -> str:
        return (self.folder / "agent.log").read_text()[-4000:]

    def ended(self) -> bool:
        return self.process is not None and self.process.poll() is not None

    def stop(self) -> None:
        if self.process is not None:
            self.process.terminate()
            self.process.wait(60)
            self.process = None


@contextmanager
def running(agent: Agent, *words: Any) -> Iterator[Agent]:
    agent.start(*words)
    try:
        yield agent
    finally:
        agent.stop()


def fresh(bundle: Path) -> HubMembership:
    return decisions.decide(None, joining.read_bundle(bundle), None)


def joined(bundle: Path, **changes: str) -> HubMembership:
    """Joins with the agent's own code. ``changes``: override fields of the bundle."""
    given = dataclasses.replace(joining.read_bundle(bundle), **changes)
    return asyncio.run(client.join(decisions.decide(None, given, None), given.token, time.time()))


def renewed(membership: HubMembership) -> HubMembership:
    return asyncio.run(client.renew(membership, time.time()))
