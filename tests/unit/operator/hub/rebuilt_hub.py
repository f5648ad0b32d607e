"""A hub that was installed again, into which tests restore a backup."""

from pathlib import Path
from typing import Any

import pytest
from unit.operator.api_fake import Api

from umbel.errors import CliError
from umbel_operator.hub.backups import restore
from umbel_operator.hub.backups.content import HubBackup
from umbel_operator.kube import Object, kind_of

from .backups import new_ca, silo
from .world import federated_job

WAITING = {"conditions": [{"type": "Progressing", "status": "False"}], "defaults": "0.11"}


class RebuiltHub(Api):
    """A hub with a CA of its own, to which Git has applied the silo a and the job digits. Its operator has run."""

    def __init__(self, status: Object = WAITING, meta: Object | None = None, **spec: Any) -> None:
        super().__init__()
        self.now = self.clock.time
        self.put("Namespace", "default")
        self.add(new_ca())
        self.add(silo("a", status={"conditions": [{"type": "Ready", "status": "Unknown"}]}))
        job = federated_job(**spec)
        self.add({**job, "metadata": {**job["metadata"], "uid": "new", **(meta or {})}, "status": status})
        for uid in ("old", "new", "other"):
            labels = {"app.kubernetes.io/managed-by": "umbel", "umbel.dev/job-uid": uid}
            self.put("PersistentVolumeClaim", f"digits-model-{uid}", "default", labels=labels)
            self.put("StatefulSet", uid, "default", labels=labels)

    def add(self, obj: Object) -> Object:
        rest = {name: part for name, part in obj.items() if name not in ("kind", "metadata")}
        meta = obj["metadata"]
        return self.put(obj["kind"], meta["name"], meta.get("namespace", ""), meta=meta, **rest)

    async def apply(self, obj: Object, *, manager: str) -> Object:
        meta = obj["metadata"]
        return await self.patch(kind_of(obj), meta["name"], meta.get("namespace"), obj) or self.add(obj)

    async def apply_status(self, obj: Object, *, manager: str) -> None:
        self.one(obj["kind"], obj["metadata"]["name"])["status"] = obj["status"]

    async def restore(self, saved: HubBackup, *newer: HubBackup) -> restore.Restored:
        kube: Any = self
        return await restore.restore(kube, saved, "hub", (), [(Path("later.json"), later) for later in newer])

    async def refuses(self, saved: HubBackup, message: str, *newer: HubBackup) -> None:
        with pytest.raises(CliError, match=message):
            await self.restore(saved, *newer)
        assert not self.calls
