"""The fields that may change while a job runs."""

from typing import Any

from unit.manifest.manifests import MANIFEST, manifest

from umbel.job import mutable_while_running, parse


class TestChangesWhileRunning:
    def changed(self, **fields: Any) -> list[str]:
        return mutable_while_running(parse(MANIFEST), parse(manifest(**fields)))

    def test_some_fields_may_change(self) -> None:
        assert not self.changed(
            spec__suspend=True,
            spec__rounds={"total": 3},
            spec__activeDeadlineSeconds=5,
            spec__ttlSecondsAfterFinished=5,
            spec__model={"retain": False, "output": {"uri": "s3://a/b"}},
            spec__silos=MANIFEST["spec"]["silos"][:3],
            spec__server={"expose": {"annotations": {"example.org/internal": "true"}}},
            metadata__labels={"a": "b"},
        )

    def test_all_other_fields_must_not_change(self) -> None:
        assert self.changed(
            spec__seed=1,
            spec__rounds={"total": 3, "quorum": 3},
            spec__app__config={"lr": 0.1},
            spec__model={"localParameters": ["head.*"], "initial": {"from": "Checkpoint", "uri": "/m"}},
            spec__privacy={"minExamples": 12},
        ) == [
            "spec.app.config",
            "spec.model.initial.from",
            "spec.model.initial.uri",
            "spec.model.localParameters",
            "spec.privacy.minExamples",
            "spec.rounds.quorum",
            "spec.seed",
        ]
