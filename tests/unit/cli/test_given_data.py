"""A path that the user gives is read or refused, and the console, the report and a notebook show the result."""

from pathlib import Path

import pytest
from commands import umbel as command

import umbel
from umbel.job import load
from umbel.runner.directory import RunDirectory
from umbel.runner.planning.option_checks import with_declared


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("own.csv").write_text("label,pulse,weight,pressure,age\n" + "ill,0,0,0,1\nhealthy,0,0,0,-1\n" * 20)


def edit_manifest(old: str, new: str) -> None:
    manifest = Path("job/job.yaml")
    manifest.write_text(manifest.read_text().replace(old, new))


@pytest.mark.parametrize("template", [pytest.param("script", marks=pytest.mark.process), "numpy", "sklearn"])
def test_a_template_learns_from_the_given_files(template: str, capsys: pytest.CaptureFixture[str]) -> None:
    command("new", "job", "--template", template)
    edit_manifest("examples-", "ward-")
    run = umbel.simulate("job", data={f"ward-{n}": "own.csv" for n in (1, 2, 3)})
    assert run.history[-1]["accuracy"] == 1
    assert run.history[-1]["evaluationExamples"] == 3 * 40 // 5
    said = capsys.readouterr()
    assert "data    silo-3: own.csv\n" in said.out
    assert "mixed" not in said.err
    assert "<dt>data of silo-3</dt><dd>own.csv</dd>" in run.report.read_text()


@pytest.mark.parametrize("template", ["numpy", "sklearn"])
def test_a_template_shows_the_header_of_a_file_with_semicolons(template: str) -> None:
    command("new", "job", "--template", template)
    for file in Path("job/data").glob("*.csv"):
        file.write_text(Path("own.csv").read_text().replace(",", ";"))
    said = command("simulate", "job", fails=True)
    assert "its header, split at commas, is ['label;pulse;weight;pressure;age']" in said


def test_a_mix_with_made_up_files_gets_a_warning(capsys: pytest.CaptureFixture[str]) -> None:
    command("new", "job", "--template=numpy")
    manifest = Path("job/job.yaml")
    given = {"examples-2": Path("own.csv")}
    paths = with_declared(given, manifest, load(manifest))
    assert [paths[f"examples-{n}"].name for n in (1, 2, 3)] == ["examples-1.csv", "own.csv", "examples-3.csv"]
    run = umbel.simulate("job", data=given, quiet=True)
    said = capsys.readouterr()
    for text in (said.err, run.warnings[0], run.report.read_text()):
        assert "mixed with the files that simulation.yaml names for examples-1, examples-3," in text
    assert not said.out


@pytest.mark.parametrize("verb", ["run", "simulate", "compare"])
def test_a_path_that_the_script_would_not_get_is_refused(verb: str) -> None:
    command("new", "job")
    edit_manifest('--data, "{data}", ', "")
    assert "spec.app.args has no {data}" in command(verb, "job", "--data=examples-1=own.csv", fails=True)
    assert not Path("runs").exists()


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ("--data examples-1=own.csv --data examples-1=job/sample.csv", "already has the path own.csv"),
        ("--remote silo-3", "requires --listen HOST:PORT"),
        ("--remote silo3", "did you mean silo-3?"),
        ("--listen 127.0.0.1:8443", "no silo is on another machine"),
        ("--remote silo-3 --listen 8443", "use a value like 192.168.1.20:8443"),
        ("--remote silo-3 --listen 127.0.0.1:0", "a fixed port"),
        ("--remote silo-3 --data examples-3=own.csv", "pass it to `umbel join` on that machine"),
        ("--remote silo-3 --silo silo-3", "specify a silo on this machine"),
    ],
)
def test_options_that_cannot_be_used(options: str, said: str) -> None:
    command("new", "job")
    assert said in command("run", "job", *options.split(), fails=True)
    assert not Path("runs").exists()


def test_an_integer_among_the_arguments_needs_no_quotes() -> None:
    command("new", "job")
    edit_manifest('"{lr}"', "3")
    assert load(Path("job/job.yaml")).spec.app.args[-1] == "3"


@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        ('"{lr}"', "007", "007 would not reach the script as it is"),
        ('"{lr}"', "1.0", "put it in quotes"),
        ("script: train.py", "client: train.py", "write script: train.py"),
        ("  silos:", "  strategy: FedAdam\n  silos:", "write strategy: {name: FedAdam}"),
        ("  silos:", "  rounds: 2\n  silos:", "write rounds: {total: 2}"),
        ("sample.csv", "gone.csv", "save a few public or synthetic rows there"),
    ],
)
def test_a_beginners_mistake_gets_the_line_to_write(old: str, new: str, said: str) -> None:
    command("new", "job")
    edit_manifest(old, new)
    assert said in command("run", "job", fails=True)


def test_a_notebook_shows_curves_results_and_warnings() -> None:
    command("new", "job", "--template=numpy")
    comparison = umbel.compare("job", quiet=True)
    (run,) = comparison.runs
    directory = RunDirectory.open(run.path)
    directory.facts.warnings = ["the loss <rose>"]
    directory.save()
    assert run.warnings == ["the loss <rose>"]
    assert "Warning: the loss &lt;rose&gt;" in run._repr_html_()
    assert f"{run.history[-1]['accuracy']:.4g}" in run._repr_html_()
    for shown in (run._repr_html_(), comparison._repr_html_()):
        assert "<polyline" in shown
        assert not any(word in shown for word in ("<html", ":root", "body {", "href"))
    report = run.report.read_text()
    assert "Completed all 10 rounds" in report
    assert "Updates by outcome, in every round: 3 full." in report


def test_a_comparison_keeps_the_warning_of_mixed_data() -> None:
    command("new", "job", "--template=numpy")
    comparison = umbel.compare("job", data={"examples-1": "job/data/examples-2.csv"}, quiet=True)
    assert "your data is mixed" in comparison.report.read_text()


@pytest.mark.parametrize("function", ["run", "simulate", "compare"])
def test_code_in_place_of_a_job(function: str) -> None:
    with pytest.raises(umbel.UmbelError, match="save your code in a file"):
        getattr(umbel, function)(object())
