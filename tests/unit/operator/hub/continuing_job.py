"""A hub with a job that continues an earlier one."""

from dataclasses import replace
from typing import Any

from umbel_operator.hub.observed import Observed, RetainedVolume

from . import world as hub
from .world import NOW, World, federated_job

FAILED = {"type": "Failed", "status": "True", "reason": "DeadlineExceeded", "lastTransitionTime": hub.timestamp(NOW)}


class Later(World):
    def __init__(self, **spec: Any) -> None:
        super().__init__(**{"continueFrom": "before", **spec})
        self.earlier: Any = {**federated_job(), "status": {"conditions": [FAILED], "round": {"number": 2}}}
        self.earlier["metadata"].update(name="before", uid="12345678-9")
        self.volume = True
        self.retained = RetainedVolume()

    def observed(self) -> Observed:
        return replace(super().observed(), earlier_job=self.earlier, earlier_volume=self.volume, retained=self.retained)

    @property
    def claims(self) -> list[str]:
        volumes = self.one("StatefulSet")["spec"]["template"]["spec"]["volumes"]
        return [it["persistentVolumeClaim"]["claimName"] for it in volumes if "persistentVolumeClaim" in it]
