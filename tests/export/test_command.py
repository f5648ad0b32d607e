"""`umbel export` with NumPy's models: what it takes, what goes beside the model, and what it refuses."""

import json
import re
import shutil
from pathlib import Path
from typing import Any

import commands
import numpy as np
import pytest
import yaml
from safetensors.numpy import load_file, save_file

import umbel

from .exported import evaluate_without_umbel, write_job

pytestmark = pytest.mark.process

# Each round adds 1 to the weights, so the first has the best loss. The frozen offset follows the job's seed.
CLIENT = """
import numpy as np
import umbel
from umbel.sdk.api import Frozen

class Counter(umbel.Client):
    def initial(self, ctx):
        return {"body": np.zeros(1), "head": np.zeros(ctx.config["heads"]), "offset": Frozen(np.full(1, ctx.seed))}

    def num_examples(self, ctx):
        return 10

    def fit(self, parameters, ctx):
        return umbel.Update({name: parameters[name] + 1 for name in ("body", "head")})

    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(10, {"loss": parameters["body"][0] / 8})

app = Counter()
"""
SCRIPT = """
import sys
import numpy as np
from umbel import script

model = {"weights": np.zeros(len(open(sys.argv[1]).read()))}
open("left-over", "w").close()
for epoch in script.rounds(range(2), model, examples=10):
    model["weights"] += 1
"""


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def run() -> umbel.Run:
    spec = {"config": {"heads": 1}, "model": {"keep": {"metric": "loss"}}, "data": {"classes": ["ash", "beech"]}}
    return umbel.simulate(write_job(Path("job"), CLIENT, **spec), out="run", seed=7, quiet=True)


def values_in(folder: str | Path) -> dict[str, Any]:
    return {name: array.tolist() for name, array in load_file(Path(folder, "model.safetensors")).items()}


def edit(file: str, old: str, new: str) -> None:
    assert old in Path(file).read_text()
    Path(file).write_text(Path(file).read_text().replace(old, new))


def refusal(*words: str) -> str:
    before = set(Path().iterdir())
    (message,) = commands.umbel("export", *words, "-o", "new/served", fails=True).splitlines()
    assert set(Path().iterdir()) == before
    return message


@pytest.mark.essential
def test_the_folder_has_the_whole_model_and_names_no_silo(run: umbel.Run) -> None:
    folder = run.export("new/served")
    values = evaluate_without_umbel(folder, "{name: array.tolist() for name, array in parameters.items()}")
    assert values == {"body": [2], "head": [2], "offset": [7]}
    assert json.loads((folder / "data.json").read_text()) == {"classes": ["ash", "beech"]}
    card = (folder / "README.md").read_text()
    assert all(words in card for words in ("after round 2", "| loss | 0.25 |", "no differential privacy"))
    assert "Warning" not in card
    assert not any(b"uppsala" in file.read_bytes() for file in folder.iterdir())


def test_the_best_model_goes_into_an_empty_folder(run: umbel.Run) -> None:
    Path("served").mkdir()
    commands.umbel("export", "run", "--best", "-o", "served")
    assert values_in("served")["body"] == [1]
    assert "| loss | 0.125 |" in Path("served/README.md").read_text()
    assert "is not an empty folder" in commands.umbel("export", "run", "-o", "served", fails=True)
    assert {file.name for file in Path("served").iterdir()} == {"README.md", "data.json", "model.safetensors"}


def test_the_card_has_the_privacy_spent(run: umbel.Run) -> None:
    spent = {"unit": "Example", "epsilon": 2.5, "delta": 1e-5, "holds": False}
    edit("run/model.record.json", '"privacy": null', f'"privacy": {json.dumps(spent)}')
    card = (run.export("served") / "README.md").read_text("utf-8")
    assert "ε = 2.5 at δ = 1e-05, with the unit `Example`. This is no guarantee" in card


def test_the_card_has_the_noise_of_a_metric(run: umbel.Run) -> None:
    edit("run/model.record.json", '"privacy": null', '"metricNoise": {"loss": 0.381}, "privacy": null')
    assert " ± 0.38 |" in (run.export("served") / "README.md").read_text("utf-8")


def test_a_trials_model_is_not_called_federated(run: umbel.Run) -> None:
    edit("run/model.record.json", '"madeBy": "Simulation"', '"madeBy": "Trial"')
    with pytest.warns(UserWarning, match="trained by a single silo"):
        card = (run.export("served") / "README.md").read_text("utf-8")
    assert "one silo has trained alone on its own data" in card
    assert "that silo's own" in card
    assert "pooled" not in card


def test_a_simulation_without_a_record_still_has_its_seed(run: umbel.Run) -> None:
    Path("run/model.record.json").unlink()
    with pytest.warns(UserWarning, match="no model.record.json beside the model"):
        assert values_in(run.export("served"))["offset"] == [7]


@pytest.mark.parametrize(
    ("file", "old", "new", "fault"),
    [
        ("job/trained.py", "np.zeros(1)", "np.zeros(30)", "'body' has shape (1,), but (30,)"),
        ("job/trained.py", '{"body"', '{"more": np.ones(1), "body"', "has no 'more'"),
        ("job/trained.py", "ctx.seed", "8", "the frozen 'offset' has different values"),
        ("job/trained.py", '"offset"', '"other"', "lacks the frozen 'offset'"),
        ("job/trained.py", "app = ", "import os; os._exit(3); app = ", "the process that builds the model"),
        ("job/job.yaml", "heads: 1", "heads: 2", "spec.app.config.heads: is 2, but was 1"),
        ("job/job.yaml", "ash", "oak", "spec.data.classes"),
        ("run/model.record.json", '"seed":', '"seed": "seven", "other":', "is corrupt"),
    ],
)
def test_another_model_is_refused(run: umbel.Run, file: str, old: str, new: str, fault: str) -> None:
    edit(file, old, new)
    assert fault in refusal("job", "--model", "run/model.safetensors")


def test_an_edit_that_shows_in_no_tensor_is_named(run: umbel.Run) -> None:
    edit("job/trained.py", "/ 8", "/ 32")
    with pytest.warns(UserWarning, match=r"has changed since the training \('trained.py'\)"):
        run.export("served")
    assert "code has changed between the training and this export" in Path("served/README.md").read_text()


@pytest.mark.parametrize("how", [umbel.simulate, umbel.run])
@pytest.mark.parametrize("code", [CLIENT, SCRIPT], ids=["client", "script"])
def test_an_edit_of_any_imported_module_is_named(how: Any, code: str) -> None:
    more = {"args": ["job/job.yaml"]} if code is SCRIPT else {"config": {"heads": 1}}
    job = write_job(Path("job"), f"import parts.used\n{code}", **more)
    (job / "parts").mkdir()
    for name in ("used", "unused"):
        (job / f"parts/{name}.py").write_text("SLOPE = 1")
    run = how(job, out="run", quiet=True)
    for name in ("used", "unused"):
        edit(f"job/parts/{name}.py", "1", "2")
    with pytest.warns(UserWarning, match=r"has changed since the training \('parts/used.py'\)"):
        run.export("served")


@pytest.mark.parametrize("code", [CLIENT, SCRIPT], ids=["client", "script"])
def test_an_edit_of_a_file_that_the_job_never_imports_is_not_named(code: str) -> None:
    more = {"args": ["job/job.yaml"]} if code is SCRIPT else {"config": {"heads": 1}}
    job = write_job(Path("job"), f"def forward():\n    from layers import SLOPE\n{code}", **more)
    for name in ("layers", "plot"):
        (job / f"{name}.py").write_text("SLOPE = 1")
    run = umbel.simulate(job, out="run", quiet=True)
    edit("job/plot.py", "1", "2")
    assert "code has changed" not in (run.export("served") / "README.md").read_text()
    edit("job/layers.py", "1", "2")
    edit("job/trained.py", "def forward", "def predict")
    with pytest.warns(UserWarning, match=r"has changed since the training \('(layers|trained).py', '\w+.py'\)"):
        run.export("again")


def test_the_card_has_the_settings_without_secrets_and_silos() -> None:
    config = {"heads": 2, "token": "hunter2", "rates": {"uppsala": 0.5}, "notes": "/data/Uppsala_2020"}
    run = umbel.simulate(write_job(Path("job"), CLIENT, config=config), out="run", quiet=True)
    card = (run.export("served") / "README.md").read_text("utf-8")
    config |= {"token": "(omitted)", "rates": {"(omitted)": 0.5}, "notes": "/data/(omitted)_2020"}
    assert yaml.safe_load(card.partition("```yaml")[2].partition("```")[0]) == {
        "client": "trained:app",
        "config": config,
    }


def test_options_that_cannot_be_used_are_refused(run: umbel.Run) -> None:
    assert "use --model" in refusal("job")
    assert "is a model; specify its run directory" in refusal("run/model.safetensors")
    assert "cannot be read" in refusal("job", "--model", "job/job.yaml")
    assert "remove one of them" in refusal("run", "--best", "--model", "run/model.safetensors")
    assert "has no peft adapter" in refusal("run", "--merge")
    assert "is not a torch module" in refusal("run", "--state-dict")
    shutil.move("run/best.safetensors", "run/model.safetensors")
    assert "spec.model.keep" in refusal("run", "--best")
    assert "is not the model of" in refusal("run")


def test_private_parameters_need_a_silos_own_file() -> None:
    silos = [{"name": "uppsala", "dataset": "uppsala", "config": {"heads": 3}}]
    model = {"localParameters": ["head"], "keep": {"metric": "loss"}}
    job = write_job(Path("job"), CLIENT, config={"heads": 1}, silos=silos, model=model, seed=5)
    run = umbel.run(job, out="run", quiet=True)
    assert "a silo's own file" in refusal("run")
    state = "run/silos/uppsala/state"
    commands.umbel("export", "job", "--model", f"{state}/model.safetensors", "-o", "served")
    assert values_in("served") == {"body": [2], "head": [2, 2, 2], "offset": [5]}
    assert not any(b"uppsala" in file.read_bytes() for file in Path("served").iterdir())
    with pytest.warns(UserWarning, match="no best-personal.record.json"):
        assert values_in(run.export("best", model=f"{state}/best-personal.safetensors"))["head"] == [1, 1, 1]
    edit("job/trained.py", "ctx.seed", "8")
    assert "different values" in refusal("job", "--model", f"{state}/model.safetensors")


def test_a_script_is_built_from_its_sample() -> None:
    job = write_job(Path("job"), SCRIPT, args=["{data}"], sample="sample.txt")
    for file in (job / "sample.txt", Path("rows.txt")):
        file.write_text("ab")
    run = umbel.simulate(job, data={"uppsala": "rows.txt"}, out="run", quiet=True)
    Path("rows.txt").unlink()
    assert values_in(run.export("served")) == {"weights": [2, 2]}
    assert "script: trained.py\nargs:\n- '{data}'\n" in Path("served/README.md").read_text("utf-8")
    assert not Path("left-over").exists()
    (job / "sample.txt").unlink()
    assert re.search("spec.app.sample: .* not found", refusal("run"))


def test_the_code_gets_the_preparation_of_the_file() -> None:
    code = SCRIPT.replace("open(sys.argv[1]).read()", "script.data().prepared['means']")
    write_job(Path("job"), code, data={"features": ["age", "arm"]}, prepare={"scaling": True})
    prepared = json.dumps({"means": [50.0, 1.0], "deviations": [4.0, 0.0]})
    save_file({"weights": np.ones(2)}, "model.safetensors", {"features": '["age", "arm"]', "prepared": prepared})
    assert "def scale_features" in commands.umbel("export", "job", "--model", "model.safetensors", "-o", "served")
    assert json.loads(Path("served/data.json").read_text())["scaler"] == {"mean": [50, 1], "scale": [4, 1]}
    assert evaluate_without_umbel(Path("served"), "scale_features([[58, 3]]).tolist()") == [[2, 2]]


def test_a_simulation_says_where_a_script_has_saved_its_files() -> None:
    write_job(Path("job"), SCRIPT, args=["job/job.yaml"])
    assert "files   run/silos/uppsala/state/umbel-work" in commands.umbel("simulate", "job", "--out", "run")


def test_a_simulation_says_that_clients_share_their_directory() -> None:
    write_job(Path("job"), CLIENT, config={"heads": 1})
    edit("job/job.yaml", "  app:\n", "  app:\n    keepFiles: true\n")
    assert "keeps no files by silo" in commands.umbel("simulate", "job", "--out", "run")
