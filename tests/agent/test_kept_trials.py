"""What a whole trial keeps: its model, and metrics that count only for a job that they fit."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from agent.silos_with_agents import IMAGE
from agent.trying_silo import BODY_AND_HEAD, Silo
from commands import umbel
from e2e import datasets, study
from needs import linux_only
from safetensors.numpy import load_file
from umbel_cluster.api import Api
from unit.operator.agent.silo import client, site_file

from umbel.cli.main import run
from umbel.client.reporting import own_metrics
from umbel.common.contracts.trial_messages import MODEL, TrialRequest
from umbel_operator import kube
from umbel_operator.agent.backends.kubernetes.manifests import state_volume
from umbel_operator.agent.storage.trial_models import RECORD, ModelClaims, ModelFolders
from umbel_operator.agent.trials.in_pod import MODEL_FOLDER, trial_pod
from umbel_operator.agent.trials.trial import Trial
from umbel_operator.kube.kubeconfig import kubeconfig

pytestmark = [pytest.mark.process, linux_only]


@pytest.fixture
def silo(tmp_path: Path) -> Silo:
    return Silo(tmp_path)


def test_the_latest_model_is_kept_with_its_private_parameters_until_it_is_removed(silo: Silo) -> None:
    (silo.folder / "counting.py").write_text(BODY_AND_HEAD["client"])
    silo.site["process"]["appPath"].append(str(silo.folder))
    silo.ask("try", silo.write(), "--train", "--yes")
    silo.ask("try", silo.write(app={"client": "counting:app"}, model={"localParameters": ["head"]}), "--train", "--yes")
    datasets.spoil(silo.data, "client")
    silo.ask("try", silo.write(), "--train", "--yes", fails=True)
    assert len(list(silo.state.rglob("*.safetensors"))) == 1

    out = silo.folder / "own.safetensors"
    silo.ask("model", "study", "--alone", "-o", out)
    assert load_file(out) == {"body": 3, "head": 103}
    assert "is the model of study after round 3" in umbel("verify", out)
    record = json.loads((silo.folder / "own.record.json").read_text())
    assert (record["madeBy"], record["metrics"], record["data"]["examples"]) == (
        "Trial",
        {"evaluate": {"loss": 106}},
        20,
    )

    assert "invalid job name" in silo.ask("model", "..", "--alone", "--remove", fails=True)
    silo.ask("model", "study", "--alone", "--remove")
    assert "no locally trained model found" in silo.ask("model", "study", "--alone", "-o", out, fails=True)
    assert "106" in silo.ask("metrics", "study")


def test_data_without_a_digest_are_refused_before_the_training(silo: Silo, capsys: pytest.CaptureFixture[str]) -> None:
    (silo.data / "rows.csv").unlink()
    job = silo.write(app={"client": "line_client:app", "image": IMAGE})
    assert run(["agent", "try", str(job), "--train", "--share", "--yes", *silo.options()]) == 1
    assert "umbel: --share: the dataset has no files" in capsys.readouterr().out


def test_the_model_and_the_shared_metrics_are_those_of_the_closing_round(silo: Silo) -> None:
    closing = 'model["body"][:] = 7\nscript.exchange()\nscript.report(20, loss=float(model["body"][0]))\n'
    (silo.folder / "counting.py").write_text(BODY_AND_HEAD["script"] + closing)
    silo.site["process"]["appPath"] = [str(silo.folder)]
    silo.ask("try", silo.write("script", app={"script": "counting.py", "image": IMAGE}), "--train", "--share", "--yes")
    (shared,) = json.loads((silo.state / "privacy/shared-trials.json").read_text())
    assert shared["last"]["metrics"] == {"loss": 7}
    assert shared["extremes"]["of_all"] == {"loss": [7, 106]}
    assert load_file(next(silo.state.rglob(MODEL)))["body"] == 7


@pytest.mark.parametrize(
    ("after_loop", "fails"), [('script.exchange()\nprint("saved", model["body"])', False), ("1 / 0", True)]
)
def test_the_code_after_the_loop_runs_at_the_limit_of_rounds(silo: Silo, after_loop: str, fails: bool) -> None:
    (silo.folder / "counting.py").write_text(BODY_AND_HEAD["script"] + after_loop)
    silo.site["process"]["appPath"] = [str(silo.folder)]
    job = silo.write("script", app={"script": "counting.py"}, rounds={"total": 2})
    output = silo.ask("try", job, "--train", "--yes", fails=fails)
    assert fails or "saved [2.]" in output
    assert bool(list(silo.state.rglob(MODEL))) != fails


def test_a_link_in_place_of_the_model_is_not_kept(tmp_path: Path) -> None:
    (tmp_path / RECORD).touch()
    (tmp_path / MODEL).symlink_to(RECORD)
    assert not ModelFolders(tmp_path, "study").keep("trial-1", tmp_path)


def test_the_page_says_whether_a_shared_trial_fits(silo: Silo) -> None:
    study.write_rows(silo.data, study.make_rows("south"))
    app = {"client": "risk:app", "image": IMAGE, "config": {"rate": 1.0}}
    job = silo.folder / "job.yaml"

    def show(**changes: Any) -> str:
        job.write_text(json.dumps(study.make_manifest(**{"app": app} | changes)))
        return " ".join(silo.ask("show", "--manifest", job).split())

    assert "The hub's server sees this silo's own values for these models" in show()
    silo.ask("try", job, "--train", "--yes")
    assert "has no shared trial that fits. " in show()
    assert "best value in any round (BestAlone)" in silo.ask("try", job, "--train", "--share", "--yes")
    assert "the whole training, to be shared" in silo.ask("audit")
    assert "fits, if its client finds the same data" in show(app=app | {"config": {"rate": 1}})
    assert "differs in the seed, rounds.total." in show(seed=5, rounds={"total": 4})
    assert "differs in the image, the config." in show(app=app | {"image": IMAGE[:-1] + "1", "config": {}})
    assert "differs in the initial model." in show(model={"initial": {"from": "Checkpoint", "uri": "/start"}})

    with_best = show(results={"compareWith": ["BestAlone"]})
    assert "differs from the best value that this silo has reached in any round" in with_best
    assert "gives only Alone" not in with_best
    stored = silo.state / "privacy/shared-trials.json"
    (of_0_7,) = json.loads(stored.read_text())
    del of_0_7["extremes"]
    stored.write_text(json.dumps([of_0_7]))
    assert "fits, if its client finds the same data" in show()
    assert "gives only Alone" in show(results={"compareWith": ["Alone", "BestAlone"]})
    silo.ask("try", job, "--unshare")
    assert "has no shared trial that fits. " in show()


def test_alone_is_shown_only_beside_rounds_with_its_rows(silo: Silo, capsys: pytest.CaptureFixture[str]) -> None:
    silo.ask("try", silo.write(), "--train", "--yes")
    stored = silo.state / "alone/study.json"
    trial = json.loads(stored.read_text())
    state = silo.add_client() / "state"
    for number, examples, changes in ((1, 32, {}), (2, 32, {"data": "sha256:another"}), (3, 20, {})):
        own_metrics.note(state, "uid", own_metrics.OwnEvaluation(number, examples, {"loss": 0.5}))
        own_metrics.note_setup(state, "uid", number, trial["setup"] | changes)
    run(["agent", "metrics", "study", *silo.options()])
    table, notes = capsys.readouterr()
    assert [line.endswith("-") for line in table.splitlines()[1:]] == [False, True, True]
    assert "2 of the 3 rounds, since it differs in the data, the held-out examples (32, and the job has 20)" in notes

    del trial["setup"], trial["examples"]  # as Umbel 0.6.0 has stored it
    stored.write_text(json.dumps(trial))
    run(["agent", "metrics", "study", *silo.options()])
    table, notes = capsys.readouterr()
    assert "-" not in table
    assert "unchecked: it is of Umbel 0.6 or older" in notes


@pytest.mark.api
async def test_only_the_latest_complete_claim_stays(api: Api) -> None:
    cluster = kube.Kube(lambda: kubeconfig(api.kubeconfig))
    claims = ModelClaims(cluster, "default", site_file(), "study")
    request = TrialRequest({}, "hospital-a", train=True, keeps=True, model_folder=MODEL_FOLDER)
    try:
        for name, has_model, latest in (("trial-1", True, 1), ("trial-2", False, 1), ("trial-3", True, 3)):
            trial = Trial(replace(client(), name=name), site_file(), request, print, print)
            assert await claims.create(name, state_volume(trial.client, trial.site, "default"), print)
            await claims.settle(name, trial.client.image, has_model=has_model)
            assert await claims.find_latest() == (f"trial-{latest}", trial.client.image)
        listed = await cluster.list(kube.PVC, "default", selector="umbel.dev/trained-alone")
        (kept,) = (claim for claim in listed if "deletionTimestamp" not in claim["metadata"])
        assert kept["spec"]["resources"]["requests"]["storage"] == trial.site.state.size
        volumes = trial_pod(trial, "default", None)["spec"]["volumes"]
        assert {"claimName": "trial-3"} in [volume.get("persistentVolumeClaim") for volume in volumes]
        assert await claims.remove()
        assert await claims.find_latest() is None
    finally:
        await cluster.close()
