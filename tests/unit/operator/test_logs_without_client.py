"""`umbel agent logs` says why a client has not started. The cluster's messages are those of a real one."""

import asyncio
import io
import sys
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import yaml
from commands import umbel
from unit.operator.agent.silo import client, site_file
from unit.operator.api_fake import Api

from umbel.status import silos as silo_rows
from umbel_operator.agent.audit import entries
from umbel_operator.agent.decisions.policy import Decision
from umbel_operator.agent.storage import audit_record, directory
from umbel_operator.agent.storage.audit_parts import RecordFolder
from umbel_operator.agent.storage.client_files import ClientChoice, FilesOnVolume
from umbel_operator.agent.values.client_records import Owner
from umbel_operator.agent.values.request import request_of

NO_ACCOUNT = {"type": "ReplicaFailure", "status": "True", "message": 'serviceaccount "nobody" not found'}
NO_CLAIM = {"type": "PodScheduled", "status": "False", "message": 'persistentvolumeclaim "typo" not found'}
BAD_MOUNT = {"lastState": {"terminated": {"reason": "StartError", "message": "not a directory"}}}


def test_a_refused_job_has_the_rule_in_place_of_a_log(tmp_path: Path) -> None:
    site = tmp_path / "site.yaml"
    site.write_text(yaml.safe_dump({"silo": "a", "datasets": {}, "process": {"python": sys.executable}}))

    def told_after(decision: Decision, *options: str) -> str:
        asyncio.run(
            audit_record.append(RecordFolder(tmp_path), [entries.decided(request_of(client()), decision, None)])
        )
        return umbel("agent", "logs", "digits", "--site", site, "--state-dir", tmp_path, *options, fails=True)

    refusal = Decision("OverCeiling", "memory: at most 4Gi\x1b")
    assert "than the silo allows per client: memory: at most 4Gi\\x1b" in told_after(refusal)
    assert "4Gi" not in told_after(refusal, "--uid", "other")
    assert "4Gi" not in told_after(Decision("PolicyAllows"))

    # The site file may also change after the client has got its folder.
    owner = Owner("digits-x", "digits", "default", "1" * 36)
    (tmp_path / "clients").mkdir()
    directory.make(tmp_path / "clients" / owner.folder, owner, b"key")
    assert "at most 4Gi" in told_after(refusal)
    (tmp_path / "clients" / owner.folder / "client.log").symlink_to(site)
    told = told_after(refusal)
    assert told.index("at most 4Gi") < told.index("client.log"), "the refusal hides no error of the reading"

    asyncio.run(audit_record.append(RecordFolder(tmp_path), [{"audit": entries.GONE, "name": client().name}]))
    assert "4Gi" not in umbel("agent", "logs", "digits", "--site", site, "--state-dir", tmp_path, fails=True)


def files_beside(kind: str, status: dict[str, Any]) -> FilesOnVolume:
    api: Any = Api()
    api.put(kind, "digits-x", "clients", labels=dict(client().labels), status=status)
    return FilesOnVolume(api, "clients", site_file(), Mock(), ClientChoice("digits"))


@pytest.mark.parametrize(
    ("kind", "status", "told"),
    [
        ("Deployment", {"conditions": [NO_ACCOUNT]}, 'the cluster says: serviceaccount "nobody" not found'),
        ("Pod", {"conditions": [NO_CLAIM]}, 'the cluster says: persistentvolumeclaim "typo" not found'),
        ("Pod", {"initContainerStatuses": [BAD_MOUNT]}, "the cluster says: not a directory"),
        ("Pod", {"phase": "Pending"}, "its pod is pending; `kubectl -n clients describe pod digits-x` shows why"),
        ("Pod", {"containerStatuses": [{**BAD_MOUNT, "state": {"running": {}}}]}, ""),
    ],
)
async def test_the_administrator_learns_why_a_pod_does_not_start(kind: str, status: dict[str, Any], told: str) -> None:
    assert await files_beside(kind, status).explain_stuck_pod() == told


async def test_no_pod_is_made_to_read_a_volume_that_was_never_bound() -> None:
    assert await files_beside("PersistentVolumeClaim", {"phase": "Pending"}).copy_log(io.BytesIO()) == 0


def test_the_author_of_a_pod_that_is_not_admitted_is_first_sent_to_the_administrator() -> None:
    (warning,) = silo_rows.warnings([silo_rows.SiloRow("a", "Ended", rounds="None", reason="PodNotAdmitted")])
    assert "; ask the silo's administrator why; if it is a quota" in warning
