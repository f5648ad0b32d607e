"""A request that an agent of 0.10.0 has decided keeps the site file's earlier defaults, and no other does.

Every request keeps the release under which it was first decided.
"""

import asyncio
import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from unit.operator.agent.private_jobs import PLAIN, policy
from unit.operator.agent.silo import client, site_file

from umbel.manifest.fields.job import DEFAULTS_RELEASE
from umbel.status import reasons
from umbel_operator.agent.approvals.queue import ApprovalQueue
from umbel_operator.agent.audit import entries
from umbel_operator.agent.audit.log import Audit
from umbel_operator.agent.backends.process.backend import ProcessBackend
from umbel_operator.agent.decisions.policy import Decision
from umbel_operator.agent.decisions.policy import decide as policy_decide
from umbel_operator.agent.loop.decider import Decider
from umbel_operator.agent.storage.audit_record import AuditRecord
from umbel_operator.agent.storage.directory import StateDirectory
from umbel_operator.agent.storage.in_folder import FolderStorage
from umbel_operator.agent.values.federatedclient import FederatedClient
from umbel_operator.agent.values.request import request_of

EXACT = replace(PLAIN, program="p:p", analysis={"columns": {"age": {}}, "steps": [{"describe": {}}]})


def accept_under_0_10(folder: Path, asked: FederatedClient, **later_fields: str) -> None:
    entry = entries.decided(request_of(asked), Decision(reasons.POLICY_ALLOWS), None)
    del entry["defaults"]
    entry |= later_fields
    record = AuditRecord(FolderStorage(folder).record)
    record.note(entry)
    asyncio.run(record.save())


def decide(folder: Path, asked: FederatedClient, table: dict[str, Any] | None = None, **privacy: Any) -> str:
    """Returns the reason of an agent that has just started."""
    datasets = {"named": {"path": "/rows", "table": {"columns": ["age"], **(table or {})}}}
    site = site_file(policy=policy(**privacy), datasets=datasets, process={"python": "/bin/false"})
    (folder / "clients").mkdir(exist_ok=True)

    async def run() -> str:
        storage = FolderStorage(folder)
        decider = Decider(
            site, ApprovalQueue(None, Audit(lambda _: None)), storage.privacy, AuditRecord(storage.record)
        )
        managed = await ProcessBackend(StateDirectory(folder)).observe(asked.name, asked, site)
        return (await decider.decide(asked, managed, 0.0))[0].reason

    return asyncio.run(run())


def test_an_accepted_exact_analysis_stays_accepted_until_the_site_forbids_it(tmp_path: Path) -> None:
    asked = client(terms=EXACT.text)
    accept_under_0_10(tmp_path, asked)
    assert [decide(tmp_path, asked) for _ in range(2)] == [reasons.POLICY_ALLOWS, reasons.POLICY_ALLOWS]
    assert decide(tmp_path, asked, {"allowExactResults": False}) == "AnalysisNotAllowed"


def test_a_site_can_withdraw_a_consent_by_removing_it(tmp_path: Path) -> None:
    asked = client(terms=EXACT.text)
    assert decide(tmp_path, asked, {"allowExactResults": True}) == reasons.POLICY_ALLOWS
    assert decide(tmp_path, asked) == "AnalysisNotAllowed"


@pytest.mark.parametrize("earlier", ["", replace(EXACT, seed=1).text])
def test_a_hub_cannot_reuse_the_uid_of_an_accepted_job(tmp_path: Path, earlier: str) -> None:
    accept_under_0_10(tmp_path, client(terms=earlier or None))
    assert decide(tmp_path, client(terms=EXACT.text)) == "AnalysisNotAllowed"


@pytest.mark.parametrize(("name", "asked"), [("minCohort", 1), ("minExamples", 10)])
def test_only_an_accepted_job_is_spared_the_default_thresholds(tmp_path: Path, name: str, asked: int) -> None:
    least = {"minCohort": 2, "minExamples": 11}
    weak = client(privacy=least | {name: asked})
    assert decide(tmp_path, client(privacy=least)) == reasons.POLICY_ALLOWS
    assert decide(tmp_path, weak, **{name: asked}) == reasons.POLICY_ALLOWS
    assert decide(tmp_path, weak) == "PrivacyTooWeak"
    assert f"policy.privacy.{name}: {asked}" in policy_decide(weak, site_file(), {}).detail
    accept_under_0_10(tmp_path, weak)
    assert decide(tmp_path, weak) == reasons.POLICY_ALLOWS
    assert decide(tmp_path, weak, **least) == "PrivacyTooWeak"


def test_a_request_of_0_11_keeps_the_rules_of_0_11(tmp_path: Path) -> None:
    asked = client(terms=EXACT.text)
    accept_under_0_10(tmp_path, asked, defaults="0.11")
    assert decide(tmp_path, asked) == "AnalysisNotAllowed"
    recorded = [json.loads(line) for line in (tmp_path / "audit/000001.jsonl").read_text().splitlines()]
    assert [(entry["audit"], entry["defaults"]) for entry in recorded] == [("allowed", "0.11"), ("refused", "0.11")]
    known = replace(asked, site_defaults=entries.site_defaults_of(recorded, request_of(asked)))
    assert (known.predates("0.11"), known.predates("0.12")) == (False, True)
    assert entries.site_defaults_of(recorded, request_of(client())) == DEFAULTS_RELEASE
