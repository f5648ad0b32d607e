"""Each decision reaches the audit record, whether or not an agent runs: in a folder, and on a real API server with
the rights that the chart gives."""

import asyncio
import json
import sys
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner
from commands import umbel
from umbel_cluster import charts
from umbel_cluster.api import Api
from unit.operator.agent.silo import client

from umbel_operator import kube
from umbel_operator.agent.approvals.queue import ApprovalQueue
from umbel_operator.agent.audit import approved_images, chain
from umbel_operator.agent.audit.log import Audit
from umbel_operator.agent.maintenance import uninstall
from umbel_operator.agent.settings.site import load
from umbel_operator.agent.storage.audit_record import AuditRecord
from umbel_operator.agent.storage.opening import open_storage
from umbel_operator.agent.storage.silo_storage import SiloStorage
from umbel_operator.agent.values.answers import ApprovalAnswer, answers_text
from umbel_operator.agent.values.request import request_of, requests_text
from umbel_operator.api import names
from umbel_operator.cli.agent.agent import agent

REQUEST = request_of(client())
OTHER = replace(REQUEST, name="other-x", job="other", uid="other")


class Silo:
    """A silo whose agent has stored two requests, and is down."""

    def __init__(self, folder: Path, api: Api | None) -> None:
        self.folder = folder
        self.namespace = f"decisions-{names.short_hash(str(folder))}"
        self.kubeconfigs: dict[str, Path] = {}  # by role
        site = {"silo": "hospital-a", "policy": {"images": ["*"]}, "datasets": {REQUEST.dataset: {}}}
        (folder / "site.yaml").write_text(
            yaml.safe_dump(site if api else {**site, "process": {"python": sys.executable}})
        )
        (folder / "state/clients").mkdir(parents=True)
        if api:
            self._install(api)
        asked = requests_text({REQUEST.name: REQUEST, OTHER.name: OTHER})
        self.use(lambda storage: storage.approvals.write_requests(asked), "agent")

    def _install(self, api: Api) -> None:
        api.kubectl("create", "namespace", self.namespace)
        values = ("--set=site.silo=hospital-a", "--set=hub.existingSecret=any")
        kinds = ("Role", "RoleBinding", "ServiceAccount")
        items = [obj for obj in charts.rendered(charts.SILO, *values, namespace=self.namespace) if obj["kind"] in kinds]
        api.kubectl("create", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
        api.kubectl("create", "serviceaccount", "approver", "-n", self.namespace)
        account = f"--serviceaccount={self.namespace}:approver"
        api.kubectl("create", "rolebinding", "approver", "--role=umbel-agent-approver", account, "-n", self.namespace)
        self.kubeconfigs = {
            "administrator": api.kubeconfig,
            "agent": api.kubeconfig_for(self.namespace, "umbel-agent"),
            "approver": api.kubeconfig_for(self.namespace, "approver"),
        }

    def options(self, role: str) -> list[str]:
        site = f"--site={self.folder}/site.yaml"
        if self.kubeconfigs:
            return [site, f"--kubeconfig={self.kubeconfigs[role]}", f"--namespace={self.namespace}"]
        return [site, f"--state-dir={self.folder}/state"]

    def ask(self, *words: str, role: str = "approver") -> str:
        return umbel("agent", *words, *self.options(role))

    def use[Result](self, work: Callable[[SiloStorage], Awaitable[Result]], role: str = "administrator") -> Result:
        async def run() -> Result:
            async with open_storage(
                "kubernetes" if self.kubeconfigs else "process",
                load(self.folder / "site.yaml"),
                state_dir=self.folder / "state",
                connect=lambda: kube.Kube.from_kubeconfig(self.kubeconfigs[role]),
                namespace=self.namespace,
                hub_secret="umbel-agent-hub-renewed",
            ) as storage:
                result = await work(storage)
            # A cancelled request's socket stays open until the server has ended TLS, which this loop would not see.
            for transport in list(asyncio.get_running_loop()._transports.values()):  # type: ignore[attr-defined]
                transport.abort()
            return result

        return asyncio.run(run())

    def uninstall(self) -> str:
        if not self.kubeconfigs:
            return self.ask("uninstall")
        said: list[str] = []
        self.use(lambda storage: uninstall.forget_approvals(storage, said.append), "agent")  # as the chart's hook does
        return " ".join(said)

    def run_agent_until_it_gives_receipts(self) -> None:
        async def run(storage: SiloStorage) -> None:
            queue = ApprovalQueue(storage.approvals, Audit(print), AuditRecord(storage.record))
            loops = (queue.read_answers(lambda: None), queue.record_decisions(), queue.write_requests())
            tasks = [asyncio.create_task(loop) for loop in loops]
            try:
                async with asyncio.timeout(60):
                    while not (await storage.approvals.read()).receipts:  # noqa: ASYNC110
                        await asyncio.sleep(0.05)
            finally:
                for task in tasks:
                    task.cancel()
                await asyncio.gather(*tasks, return_exceptions=True)

        self.use(run, "agent")

    def recorded(self) -> list[tuple[str, str, str]]:
        """Returns the job, the verdict and the person of each decision."""
        found = chain.read(self.use(lambda storage: storage.record.parts()))
        assert not found.faults
        decisions = [entry for entry in found.entries if entry["audit"] in ("answered", "revoked")]
        return [
            (it["job"], it["answer"]["verdict"], it["answer"]["by"]) if "answer" in it else ("", "Revoked", it["by"])
            for it in decisions
        ]


@pytest.fixture(params=["folder", pytest.param("namespace", marks=pytest.mark.api)])
def silo(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Silo]:
    for name in ("XDG_STATE_HOME", "XDG_CONFIG_HOME"):
        monkeypatch.setenv(name, str(tmp_path))
    monkeypatch.setenv("LOGNAME", "ada")
    monkeypatch.delenv("SUDO_USER", raising=False)
    api = request.getfixturevalue("api") if request.param == "namespace" else None
    made = Silo(tmp_path, api)
    yield made
    if api:
        api.kubectl("delete", "namespace", made.namespace, "--wait=false")


def test_a_command_records_its_decision_without_an_agent(silo: Silo, monkeypatch: pytest.MonkeyPatch) -> None:
    silo.ask("approve", "digits", role="administrator")
    monkeypatch.setenv("SUDO_USER", "grace")
    silo.ask("deny", "digits", role="administrator")
    assert silo.recorded() == [("digits", "Approved", "ada"), ("digits", "Denied", "grace as ada")]
    assert "denied by grace as ada at 2" in silo.ask("audit", "--job=digits", role="administrator")


@pytest.mark.parametrize("recorder", [Silo.uninstall, Silo.run_agent_until_it_gives_receipts])
def test_overwritten_decisions_of_an_approver_are_recorded_once(silo: Silo, recorder: Callable[[Silo], object]) -> None:
    for verb in ("deny", "approve", "deny"):
        silo.ask(verb, "digits")
    series = silo.ask("approve", "other", "--jobs=3").split()[1].rstrip(":")
    silo.ask("series", f"--revoke={series}")
    recorder(silo)
    of_job = [("digits", verdict, "ada") for verdict in ("Denied", "Approved", "Denied")]
    assert silo.recorded() == [*of_job, ("other", "Approved", "ada"), ("", "Revoked", "ada")]


def test_a_decision_with_a_receipt_is_dropped(silo: Silo) -> None:
    silo.ask("deny", "digits", "--note=the first")
    silo.run_agent_until_it_gives_receipts()
    silo.ask("deny", "digits", "--note=the second")
    (line,) = silo.use(lambda storage: storage.approvals.read()).unrecorded.splitlines()
    assert "the second" in line


def test_a_denial_holds_and_outlasts_uninstall_while_the_record_is_damaged(silo: Silo) -> None:
    silo.ask("approve", "other")
    assert silo.use(lambda storage: storage.record.replace(2, "", "damaged"))
    silo.ask("deny", "digits", role="administrator")
    assert "Denied" in silo.ask("pending", "--all")
    assert "of your decisions; they are kept" in silo.uninstall()
    assert silo.use(lambda storage: storage.approvals.read()).answers == "", "no approval is left"
    resumed = CliRunner().invoke(agent, ["audit", "--resume", *silo.options("administrator")])
    assert "of the silo's decisions, which" in resumed.output
    assert "they are kept" not in silo.uninstall()
    assert silo.recorded() == [("other", "Approved", "ada"), ("digits", "Denied", "ada")]
    assert not silo.use(lambda storage: storage.approvals.read()).unrecorded


def test_uninstall_records_the_answer_of_an_earlier_releases_command(silo: Silo) -> None:
    answer = ApprovalAnswer(REQUEST.fingerprint, "Denied", "grace", "2027-01-01T00:00:00Z")
    assert silo.use(lambda storage: storage.approvals.write_answers(answers_text({REQUEST.name: answer}), ""))
    silo.uninstall()
    assert silo.recorded() == [("digits", "Denied", "grace")]


def test_an_earlier_releases_approval_is_not_recorded_for_an_image_that_came_later(silo: Silo) -> None:
    answer = ApprovalAnswer(REQUEST.fingerprint, "Approved", "grace", "2027-01-01T00:00:00Z")
    assert silo.use(lambda storage: storage.approvals.write_answers(answers_text({REQUEST.name: answer}), ""))
    changed = requests_text({REQUEST.name: replace(REQUEST, image="registry.example.org/unseen@sha256:" + "e" * 64)})
    silo.use(lambda storage: storage.approvals.write_requests(changed), "agent")
    silo.uninstall()
    (entry,) = chain.read(silo.use(lambda storage: storage.record.parts())).entries
    assert entry["answer"]["by"] == "grace"
    assert not list(approved_images.recorded_answers([entry]))


def test_an_answer_that_was_written_by_hand_is_recorded_once(silo: Silo) -> None:
    answer = {"fingerprint": REQUEST.fingerprint, "verdict": "Denied", "by": 1007, "at": "2027-01-01", "note": None}
    assert silo.use(lambda storage: storage.approvals.write_answers(json.dumps({REQUEST.name: answer}), ""))
    assert not silo.use(uninstall.record_decisions)
    assert "the record is missing" not in CliRunner().invoke(agent, ["audit", *silo.options("administrator")]).output
    assert silo.recorded() == [("digits", "Denied", "1007")]


def test_a_denial_holds_whose_note_is_not_utf_8(silo: Silo) -> None:
    silo.ask("deny", "digits", "--note=" + "für".encode("latin-1").decode(errors="surrogateescape"))
    silo.uninstall()
    assert silo.recorded() == [("digits", "Denied", "ada")]


def test_two_commands_at_the_same_moment_leave_an_intact_record(silo: Silo) -> None:
    def deny(job: str) -> None:
        agent.main(["deny", job, *silo.options("administrator")], standalone_mode=False)

    with ThreadPoolExecutor() as pool:
        list(pool.map(deny, ("digits", "other")))
    assert sorted(silo.recorded()) == [("digits", "Denied", "ada"), ("other", "Denied", "ada")]


def test_an_approver_requests_changes_and_then_denies_permanently(silo: Silo) -> None:
    def status_of(version: str) -> str:
        asked = requests_text({REQUEST.name: replace(REQUEST, uid=version)})
        silo.use(lambda storage: storage.approvals.write_requests(asked), "agent")
        return silo.ask("pending", "--all").splitlines()[1].split()[-1]

    silo.ask("deny", "digits", "--until-changed")
    assert [status_of("second"), status_of(REQUEST.uid)] == ["Waiting", "Denied"]
    silo.ask("deny", "digits")
    assert status_of("second") == "Denied"
