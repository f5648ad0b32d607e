"""`umbel.simulate` and `umbel.run`, as a notebook calls them, up to where processes start."""

import gc
import importlib
import re
import sys
from pathlib import Path

import numpy as np
import pytest

import umbel
from umbel.client.environment.job_modules import imports_from
from umbel.client.loader import LoadError
from umbel.client.loader import load as load_client
from umbel.errors import CliError
from umbel.job import JobError, load

from .stage import EXAMPLE


def test_a_notebook_gets_history_model_and_report(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    job = tmp_path / "job.yaml"
    job.write_text((EXAMPLE / "job.yaml").read_text().replace("total: 100", "total: 2"))
    for name in ("client.py", "data.py"):
        (tmp_path / name).write_text((EXAMPLE / name).read_text())
    run = umbel.simulate(
        job, out=tmp_path / "run", population=10_000, cohort=20, dataset="synthetic-{client}", device={"seconds": 60}
    )
    assert (run.outcome, run.reason) == ("Complete", "AllRoundsCommitted")
    first, second = run.history
    assert (first["round"], first["full"], first["seconds"]) == (1, 20, 60)
    assert 0 <= second["accuracy"] <= 1
    assert run.model["weight"].shape == (60, 10)
    assert np.abs(run.model["weight"]).max() > 0
    assert run.report.exists()
    assert "round 2/2" in capsys.readouterr().out


def test_a_fault_names_the_argument() -> None:
    with pytest.raises(JobError, match=r"^population: 5 is less than cohort \(1000\)"):
        umbel.simulate(EXAMPLE / "job.yaml", population=5)


def test_a_job_built_in_python_is_simulated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its client is imported from the working directory, and a simulation.yaml there is not its own."""
    for name in ("client.py", "data.py"):
        (tmp_path / name).write_text((EXAMPLE / name).read_text())
    (tmp_path / "simulation.yaml").write_text("cohort: 5000")
    monkeypatch.chdir(tmp_path)
    config = load(EXAMPLE / "job.yaml").spec.app.config
    job = umbel.Job("client:app", name="built", rounds=2, metrics=["accuracy"], config=config)
    arguments = list(sys.argv)
    run = umbel.simulate(job, population=1000, cohort=10, dataset="synthetic-{client}", quiet=True)
    assert sys.argv == arguments
    assert [(row["round"], row["full"]) for row in run.history] == [(1, 10), (2, 10)]
    assert run.path.name.startswith("built-")
    assert (run.path / "job.yaml").read_text() == job.yaml()


@pytest.mark.parametrize("strategy", ["FedAsync", "Median"])
def test_a_job_may_have_a_strategy_that_only_simulations_have(strategy: str) -> None:
    assert umbel.Job("client:app", strategy=strategy).manifest.spec.strategy.name == strategy
    with pytest.raises(JobError, match=r"spec\."):
        umbel.run(umbel.Job("client:app", strategy=strategy))


def test_a_simulation_leaves_the_modules_that_are_installed_below_its_folder(tmp_path: Path) -> None:
    packages = tmp_path / ".venv/site-packages"
    packages.mkdir(parents=True)
    (packages / "installed_below.py").touch()
    (tmp_path / "of_the_job.py").touch()
    with imports_from(str(tmp_path)):
        sys.path[:0] = [str(tmp_path), str(packages)]
        importlib.import_module("installed_below")
        importlib.import_module("of_the_job")
    assert "of_the_job" not in sys.modules
    assert sys.modules.pop("installed_below")


ADDER = """
import numpy as np, umbel
from amounts.step import STEP

class Adder(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1, np.float32)}

    def num_examples(self, ctx):
        return 100

    def fit(self, parameters, ctx):
        return umbel.Update({"w": parameters["w"] + STEP})

app = Adder()
"""


@pytest.mark.parametrize("marker", ["__init__.py", "README"])
def test_a_simulation_does_not_train_the_callers_module_of_the_same_name(
    tmp_path: Path, monkeypatch, marker: str
) -> None:
    for name, step in (("job", 2), ("other", 5)):
        (tmp_path / name / "amounts").mkdir(parents=True)
        (tmp_path / name / "amounts" / marker).touch()
        (tmp_path / name / "amounts/step.py").write_text(f"STEP = {step}")
        (tmp_path / name / "adder.py").write_text(ADDER)
        monkeypatch.syspath_prepend(tmp_path / name)
    monkeypatch.chdir(tmp_path / "job")
    with imports_from(str(tmp_path / "other")):
        callers = importlib.import_module("adder")
        run = umbel.simulate(umbel.Job("adder:app", rounds=1), quiet=True)
        assert run.model["w"].tolist() == [2]
        assert sys.modules["adder"] is callers


def test_a_simulation_sees_an_edit_in_a_folder_without_an_init_file(tmp_path: Path, monkeypatch) -> None:
    (tmp_path / "sizes/fixed").mkdir(parents=True)
    (tmp_path / "adder.py").write_text(
        ADDER.replace("from amounts.step import STEP", "from sizes.fixed import step\nSTEP = step.STEP")
    )
    monkeypatch.chdir(tmp_path)
    for step in (2, 30):
        (tmp_path / "sizes/fixed/step.py").write_text(f"STEP = {step}")
        assert umbel.simulate(umbel.Job("adder:app", rounds=1), quiet=True).model["w"].tolist() == [step]


@pytest.mark.parametrize("place", ["job/src", "job/lib/deep", "common"])
def test_a_simulation_sees_an_edit_in_a_folder_that_the_job_adds_to_the_path(
    tmp_path: Path, monkeypatch, place: str
) -> None:
    (tmp_path / "job").mkdir()
    (tmp_path / place).mkdir(parents=True)
    adding = f"import sys\nsys.path.insert(0, '../{place}')\nfrom amount import STEP"
    (tmp_path / "job/adder.py").write_text(ADDER.replace("from amounts.step import STEP", adding))
    monkeypatch.chdir(tmp_path / "job")
    for step in (2, 30):
        (tmp_path / place / "amount.py").write_text(f"STEP = {step}")
        assert umbel.simulate(umbel.Job("adder:app", rounds=1), quiet=True).model["w"].tolist() == [step]


def test_a_simulation_sees_an_edit_of_a_module_that_the_caller_has_imported(tmp_path: Path, monkeypatch) -> None:
    (tmp_path / "job").mkdir()
    (tmp_path / "common").mkdir()
    adding = "import sys\nsys.path.insert(0, '../common')\nfrom shared_step import STEP"
    (tmp_path / "job/adder.py").write_text(ADDER.replace("from amounts.step import STEP", adding))
    (tmp_path / "common/shared_step.py").write_text("STEP = 2")
    monkeypatch.chdir(tmp_path / "job")
    monkeypatch.syspath_prepend(tmp_path / "common")
    of_caller = importlib.import_module("shared_step")
    (tmp_path / "common/shared_step.py").write_text("STEP = 30")
    model = umbel.simulate(umbel.Job("adder:app", rounds=1), quiet=True).model
    assert sys.modules.pop("shared_step") is of_caller
    assert model["w"].tolist() == [30]


@pytest.mark.parametrize(
    ("elsewhere", "marker"), [("site-packages", "__init__.py"), ("other", "README"), ("job/src", "README")]
)
def test_a_package_that_the_caller_has_imported_does_not_hide_the_jobs(
    tmp_path: Path, monkeypatch, elsewhere: str, marker: str
) -> None:
    for folder, step, file in ((elsewhere, 5, "__init__.py"), ("job", 2, marker)):
        (tmp_path / folder / "amounts").mkdir(parents=True)
        (tmp_path / folder / "amounts" / file).touch()
        (tmp_path / folder / "amounts/step.py").write_text(f"STEP = {step}")
    (tmp_path / "job/adder.py").write_text(ADDER)
    monkeypatch.chdir(tmp_path / "job")
    with imports_from(str(tmp_path / elsewhere)):
        with monkeypatch.context() as while_importing:
            while_importing.syspath_prepend(tmp_path / elsewhere)
            callers = importlib.import_module("amounts.step")
        assert umbel.simulate(umbel.Job("adder:app", rounds=1), quiet=True).model["w"].tolist() == [2]
        assert sys.modules["amounts.step"] is callers


LOGGING = """
import numpy as np, umbel

class Logging(umbel.Client):
    def __init__(self):
        self.logs, self.cycle = dict(), self

    def initial(self, ctx):
        return dict(w=np.zeros(1, np.float32))

    def num_examples(self, ctx):
        return 100

    def fit(self, parameters, ctx):
        if ctx.silo not in {logs}:
            {logs}[ctx.silo] = open(f"{folder}/{{ctx.silo}}.log", "w")
        {logs}[ctx.silo].write(str(ctx.round))
        return umbel.Update(dict(w=parameters["w"] + 1))

logs = dict()
app = Logging()
"""


@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize("logs", ["logs", "self.logs"])
def test_a_file_that_a_client_leaves_open_is_written(tmp_path: Path, monkeypatch, logs: str) -> None:
    (tmp_path / "logging_client.py").write_text(LOGGING.format(logs=logs, folder=tmp_path))
    monkeypatch.chdir(tmp_path)
    gc.disable()  # a collection that happens to run during the simulation would hide the fault
    try:
        umbel.simulate(umbel.Job("logging_client:app", rounds=3), quiet=True)
    finally:
        gc.enable()
    gc.collect()
    assert (tmp_path / "silo-1.log").read_text() == "123"


@pytest.mark.parametrize("function", ["run", "simulate"])
def test_a_script_that_starts_a_job_whenever_it_is_imported(tmp_path: Path, function: str) -> None:
    """Otherwise each process of the job would start the job again."""
    (tmp_path / "restless.py").write_text(f"import umbel\numbel.{function}(umbel.Job('restless:app'))\n")
    fault = f"umbel.{function}: is called while a job imports this module; put the call below `if __name__"
    with imports_from(str(tmp_path)), pytest.raises(LoadError, match=re.escape(fault)):
        load_client("restless:app", [str(tmp_path)])


def test_the_path_of_a_dataset_that_no_silo_has(tmp_path: Path) -> None:
    with pytest.raises(
        CliError, match=r"^data ct=.*: no silo has a dataset named 'ct'; the manifest has silo-1, silo-2"
    ):
        umbel.run(umbel.Job("client:app"), data={"ct": tmp_path}, out=tmp_path / "run")
    assert not (tmp_path / "run").exists()
