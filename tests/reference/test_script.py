"""A NumPy script gives the reference's result with the values of each axis, or is refused.

Each silo's script is a process, so the cases are few. `tests/script` has the strategies that need torch.
"""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from reference.cases import AXES, Case
from reference.comparing import HERE, check, no_waiting_for_the_disk  # noqa: F401
from reference.deployment import Deployment
from reference.masked import MaskedDeployment

from umbel.client import initial
from umbel.client.roles import ModelRequest
from umbel.client.scripts.client import ScriptClient, ScriptSettings
from umbel.client.scripts.code import SiloScript, find_script
from umbel.client.scripts.sample import SampleModelMaker
from umbel.client.scripts.stores import DiskCheckpoints
from umbel.job import JobError
from umbel.rounds import events as ev
from umbel.rounds.attempt import DONE

pytestmark = pytest.mark.process


class ScriptCase(Case):
    script = True

    def manifest(self) -> dict[str, Any]:
        manifest, arguments = super().manifest(), ["{data}", self.dtype, *["--private"] * self.private]
        manifest["spec"]["app"] = {"script": "train.py", "args": arguments, "sample": "sample"}
        return manifest


class Script(ScriptClient):
    """A file tells the script that it is ``faulty``."""

    faulty = False

    def fit(self, parameters, ctx):
        flag = ctx.dataset.path / "faulty"
        if self.faulty:
            flag.touch()
        try:
            return super().fit(parameters, ctx)
        finally:
            if self.faulty:
                flag.unlink()


class Scripted(Deployment):
    apps: list[Script]

    @property
    def script(self):
        """The server takes a silo's data for the sample."""
        return find_script(self.job.spec.app.command._replace(sample=str(self.paths["a"])), [str(HERE)])

    def new_app(self) -> SampleModelMaker:
        self.maker = SampleModelMaker(self.script, ModelRequest())
        return self.maker

    def new_silo_code(self, info) -> SiloScript:
        self.apps.append(app := Script(self.script, ScriptSettings(), DiskCheckpoints(info.state, info.silo)))
        return SiloScript(self.script, app)

    def perform(self, action, task, cut=None):
        result, answer = super().perform(action, task, cut)
        return result, replace(answer, reports=not cut)  # a straggler's update is sent before its `exchange`

    def work(self, silo, assignment, cut):
        assignment = replace(assignment, steps=cut or 0)
        return silo.client.perform(assignment, silo.files.state_for(assignment))

    def train(self, action, task) -> None:
        if not action.ending:
            return super().train(action, task)
        assert self.perform(action, task)[0].done
        self.core.handle(ev.Declined(action.silo, task.round, task.attempt, False, DONE))


class MaskedScripted(Scripted, MaskedDeployment):
    pass


@pytest.fixture(autouse=True)
def no_script_is_left(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(Scripted, "apps", [], raising=False)
    monkeypatch.setenv("PYTHONPATH", str(HERE.parent), prepend=":")
    yield
    for app in Scripted.apps:
        app.close()


CASES = [
    ScriptCase("FedAvg", "nothing", masks="Everyone", prepare="program", test_silos="g", by_silo=True),
    ScriptCase("FedAvgM", "straggler", codec="TopK", dtype="float64", keep=True, spool=True, earlier_rules=True),
    ScriptCase("DiLoCo", "server restart in training", codec="Int4", model_codec="Int4", dtype="bfloat16"),
    ScriptCase("FedAdagrad", "abandoned attempt", masks="Quorum", private=True, weights=True),
    ScriptCase("FedYogi", "full disk", codec="Int8", model_codec="BFloat16", site_weights=True, prepare="vocabulary"),
    ScriptCase("FedAdam", "server restart after the checkpoint", data=True, prepare="usual", test_silos="ghi"),
    ScriptCase("Median", "refused update", codec="BFloat16", model_codec="Int8", dtype="float16"),
    ScriptCase("Krum", "client restart", private=True, prepare="analysis"),
    ScriptCase("FedAvgM", "nothing", continued=True),
]
REFUSED = {
    **{("algorithm", name): "spec.strategy.name" for name in ("q-FedAvg", "Ditto", "APFL", "FedDyn")},
    **{("noise", unit): "spec.privacy.differentialPrivacy" for unit in AXES["noise"][1:] if unit != "Example"},
    ("algorithm", "FedAsync"): "spec.rounds",
    ("mode", "Buffered"): "spec.rounds.mode",
}
NEED_TORCH = ("FedProx", "FedNova", "SCAFFOLD")
LEFT_OUT = {  # a script cannot have the first two, and the others differ from a case only at the server
    *(("buffers", True), ("gradients", True)),
    ("noise", "Example"),  # it needs a trainer; tests/script/test_private_trainers.py has its reference
    *(("algorithm", "TrimmedMean"), ("algorithm", "MultiKrum"), ("event", "lost acknowledgement")),
    *(("event", f"server restart {it}") for it in ("before the checkpoint", "in the evaluation", "before the release")),
}


@pytest.mark.parametrize("case", CASES, ids=str)
def test_a_script_gives_the_result_of_the_reference(case: ScriptCase, tmp_path: Path) -> None:
    check(case, tmp_path, (Scripted, MaskedScripted))


@pytest.mark.parametrize("setting", REFUSED, ids=str)
def test_a_refusal_names_the_script_and_the_setting(setting: tuple[str, Any], tmp_path: Path) -> None:
    with pytest.raises(JobError) as refusal:
        Scripted(ScriptCase(**dict([setting])), tmp_path)
    assert any(REFUSED[setting] in line and "app.script" in line for line in str(refusal.value).splitlines())


def test_strategies_that_change_the_steps_are_refused_without_torch(tmp_path: Path) -> None:
    maker = Scripted(ScriptCase(), tmp_path).maker
    for name in NEED_TORCH:
        training = {"rounds": 4, "strategy": name, "strategy_parameters": ScriptCase(name).parameters}
        with pytest.raises(initial.JobRefused, match=f"spec.app.script: {name} needs a torch module"):
            initial.check_job(maker, training, 0, {}, (), made=True)


def test_every_value_occurs() -> None:
    seen = {*REFUSED, *(("algorithm", name) for name in NEED_TORCH), *LEFT_OUT}
    seen = seen.union(*(vars(case).items() for case in CASES))
    assert seen == {(axis, value) for axis, values in AXES.items() for value in values}
