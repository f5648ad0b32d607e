"""Terms with masks or noise, and a silo that decides about them."""

import asyncio
import json
from dataclasses import replace
from pathlib import Path
from typing import Any

from click.testing import CliRunner
from unit.operator.agent.silo import IMAGE, UID, UNASKED, federated_client

from umbel.privacy.terms import JobTerms, NoiseTerms, PrivacyFile
from umbel.wire.pki import Authority, silo_id
from umbel_operator.agent.backends.local import actions
from umbel_operator.agent.backends.process.backend import ProcessBackend
from umbel_operator.agent.backends.process.process_client import StartProcess
from umbel_operator.agent.decisions.policy import decide
from umbel_operator.agent.decisions.reconcile import reconcile
from umbel_operator.agent.privacy.granting import grant
from umbel_operator.agent.settings.site import parse
from umbel_operator.agent.storage.audit_parts import RecordFolder
from umbel_operator.agent.storage.audit_record import AuditRecord
from umbel_operator.agent.storage.directory import StateDirectory
from umbel_operator.agent.storage.privacy import PrivacyFolder
from umbel_operator.agent.values import federatedclient
from umbel_operator.agent.values.plan import Clocks
from umbel_operator.cli.agent.agent import agent

PLAIN = JobTerms(IMAGE, "ct.client:app", 0, {}, {}, "FedAvg", {}, "Examples", [], "Drop", 2.0, 1e4, {}, 3, 11)
MASKED = replace(PLAIN, silos={"hospital-a": {}, "b": {"lr": 0}, "c": {}}, secure_aggregation="Everyone", threshold=3)
BUDGET = {"unit": "Example", "epsilon": 8, "delta": 1e-5}


def noisy(epsilon: float, unit: str = "Example") -> JobTerms:
    return replace(PLAIN, noise=NoiseTerms(unit, epsilon, 1e-5, 1.0, 10, 0))


def policy(**privacy: Any) -> dict[str, Any]:
    return {"images": ["*"], **UNASKED, "privacy": privacy}


class Silo:
    """Each pass is a new agent's, which knows only what is on disk."""

    def __init__(self, folder: Path, **privacy: Any) -> None:
        self.state, self.file = folder / "state", folder / "site.yaml"
        (self.state / "clients").mkdir(parents=True)
        self.authority = Authority.create(folder / "ca")
        site = {"silo": "hospital-a", "policy": policy(**privacy), "process": {"python": "/bin/false"}}
        site["datasets"] = {"named": {} if privacy else {"budget": BUDGET}}
        self.file.write_text(json.dumps(site))
        self.site = parse(site)
        self.started: dict[str, StartProcess] = {}
        self.conditions: dict[str, str] = {}

    def command(self, *words: str) -> str:
        where = ["--site", str(self.file), "--backend=process", "--state-dir", str(self.state)]
        return CliRunner().invoke(agent, [*words, *where], catch_exceptions=False).output

    def open(self, spent: float = 0) -> None:
        self.command("ledger", "--open=named", f"--spent={spent}")

    def spent(self) -> float:
        return float(self.command("ledger").splitlines()[1].split()[-1])

    def run(self, name: str, terms: JobTerms | None, **spec: Any) -> str:
        return asyncio.run(self.passes(name, terms, **spec))

    async def passes(self, name: str, terms: JobTerms | None, **spec: Any) -> str:
        """Returns the reason of Accepted."""
        job = {"name": name, "namespace": "default", "uid": UID}
        obj = federated_client(job=job, terms=terms and terms.text, authorities=self.authority.bundle.decode(), **spec)
        obj["metadata"]["name"] = name
        for _ in range(4):
            asked, backend = federatedclient.read(obj), ProcessBackend(StateDirectory(self.state))
            managed, decision = await backend.observe(name, asked, self.site), decide(asked, self.site, {})
            record = AuditRecord(RecordFolder(self.state))
            await record.save()
            decision, privacy = await grant(PrivacyFolder(self.state), asked, self.site, decision, managed, record)
            await record.save()
            plan = reconcile(asked, decision, managed, Clocks(managed._now), privacy)
            for action in plan.actions:
                if isinstance(action, StartProcess):
                    self.started[name] = action
                actions.carry_out(action)
            obj["status"] = plan.status or obj["status"]
            if request := obj["status"].get("certificateRequest"):
                signed = self.authority.sign_request(request.encode(), silo_id("umbel.local", "hospital-a"))
                obj["spec"].setdefault("certificate", signed.decode())
        self.conditions = {entry["type"]: entry["reason"] for entry in obj["status"]["conditions"]}
        return self.conditions["Accepted"]

    def handed(self, name: str) -> PrivacyFile:
        (option,) = (word for word in self.started[name].command if word.startswith("--privacy="))
        return PrivacyFile.from_text(Path(option.partition("=")[2]).read_text())
