"""spec.prepare: its results equal scikit-learn's for the pooled rows, reach the code, and stay with the model."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
from commands import umbel as command
from safetensors.numpy import load_file
from sklearn.feature_extraction.text import CountVectorizer
from sklearn.preprocessing import StandardScaler
from sklearn.utils.class_weight import compute_class_weight
from unit.simulation.prepared_jobs import DATA, SILOS, USUAL, manifest, paths, result_in, simulated, tables

import umbel
from umbel.errors import UmbelError
from umbel.job import JobError, load, resolve
from umbel.manifest.preparation import program_job
from umbel.privacy.terms import JobTerms
from umbel.server.programs.folder import ProgramFolder
from umbel.server.programs.process import ProgramProcess

SCRIPT = """
import numpy as np
from umbel import script

model = {"w": np.zeros(script.data().prepared["lines"])}
for _ in script.rounds(range(2), model, examples=20):
    model["w"] += script.data().prepared["lines"]
    script.exchange()
"""


def test_scaling_and_class_weights_are_those_of_the_pooled_rows(tmp_path: Path) -> None:
    pooled, model = tables(tmp_path), simulated(tmp_path, USUAL)
    result, scaler = result_in(model), StandardScaler().fit(pooled[DATA["features"]])
    assert result["means"] == pytest.approx(scaler.mean_, rel=1e-14)
    assert result["deviations"] == pytest.approx(scaler.scale_, rel=1e-6)
    assert result["classCounts"] == [102, 18]
    weights = compute_class_weight("balanced", classes=np.array([0, 1]), y=(pooled.outcome == "ill").astype(int))
    assert result["classWeights"] == pytest.approx(weights)
    names, right = umbel.read_names(model), scaler.transform(pooled[DATA["features"]])
    np.testing.assert_allclose(names.scale(pooled[["outcome", "time", "age"]]), right, atol=1e-5)
    np.testing.assert_allclose(names.scale(pooled[DATA["features"]].to_numpy()), right, atol=1e-5)
    with pytest.raises(UmbelError, match="does not end with the 2 features"):
        names.scale(np.zeros((5, 1)))


def test_a_vocabulary_has_the_candidates_of_most_lines(tmp_path: Path) -> None:
    draw, lines = np.random.default_rng(1), []
    for silo in SILOS:
        own = [" ".join(draw.choice(["la", "né", "so", "to"], 3, p=[0.1, 0.3, 0.2, 0.4])) for _ in range(30)]
        (tmp_path / silo).mkdir()
        (tmp_path / silo / "train.txt").write_text("\n".join([*own, "rare " * 50]), "utf-8")
        (tmp_path / f"{silo}.csv").symlink_to(tmp_path / silo)
        lines += own
    candidates = ["rare", "la", "so", "né"]
    counts = CountVectorizer(vocabulary=candidates, binary=True).transform(lines).toarray().sum(axis=0)
    ranked = [candidates[place] for place in np.argsort(-counts)]
    for size, right in ((2, ranked[:2]), (4, ranked[:3])):
        prepare = {"vocabulary": {"candidates": candidates, "size": size}, "file": "train.txt"}
        assert result_in(simulated(tmp_path, prepare, f"out-{size}")) == {"vocabulary": right}


def test_an_analysis_prepares_a_training(tmp_path: Path) -> None:
    tables(tmp_path)
    analysis = {"results": "Exact", "columns": {"outcome": {"levels": ["well", "ill"], "other": True}, "time": {}}}
    analysis["steps"] = [{"describe": {"columns": ["time"]}}]  # type: ignore[assignment]
    assert "120" in json.dumps(result_in(simulated(tmp_path, {"analysis": True}, analysis=analysis))["steps"])


def test_a_preparation_has_no_estimates_by_silo(tmp_path: Path) -> None:
    """The other silos would get them. The server's program names a silo only if it is given the names."""
    tables(tmp_path)
    more = {"analysis": {"columns": {"age": {}}, "steps": [{"describe": {}}]}, "results": {"bySilo": True}}
    assert "north" not in json.dumps(umbel.read_names(simulated(tmp_path, {"analysis": True}, **more)).prepared)
    spec = program_job(resolve(load(tmp_path / "job.yaml"))).spec
    assert spec.results.by_silo, "the silos compare it with their terms"
    assert ProgramProcess(spec, [], ProgramFolder(tmp_path, "uid"))._setup["context"]["named_silos"] == []


def test_a_script_takes_its_shape_from_a_program(tmp_path: Path) -> None:
    tables(tmp_path)
    (tmp_path / "train.py").write_text(SCRIPT)
    model = simulated(tmp_path, {"program": "sized:count", "client": "sized:questions"}, app={"script": "train.py"})
    assert load_file(model)["w"].tolist() == [246] * 123


@pytest.mark.parametrize(
    ("prepare", "more", "said"),
    [
        (USUAL, {"privacy": {"minExamples": 19}}, "the class 'ill' has fewer examples than spec.privacy.minExamples"),
        (USUAL, {"privacy": {"minExamples": 27}}, r"north refused moments: TooFewRows \(age has fewer"),
        (USUAL, {"data": DATA | {"features": ["age", "weight"]}}, r"ColumnMissing \(weight\)"),
        (USUAL, {"data": DATA | {"classes": ["well", "dead"]}}, "north, south refused moments: UnknownLevel"),
        ({"vocabulary": {"candidates": ["a"]}}, {}, "no candidate is in"),
        ({"program": "sized:large", "client": "sized:questions"}, {}, "160,011 bytes as JSON; return at most 131,072"),
    ],
)
def test_a_failed_preparation_is_one_message_before_any_training(
    tmp_path: Path, prepare: dict[str, Any], more: dict[str, Any], said: str
) -> None:
    tables(tmp_path)
    with pytest.raises(UmbelError, match=rf"^spec\.prepare: .*{said}"):
        simulated(tmp_path, prepare, **more)
    assert not list((tmp_path / "out").rglob("*.safetensors"))


def test_a_feature_of_too_few_silos_is_not_released(tmp_path: Path) -> None:
    tables(tmp_path)
    pd.read_csv(tmp_path / "west.csv").assign(age=np.nan).to_csv(tmp_path / "west.csv", index=False)
    with pytest.raises(UmbelError, match=r"fewer than spec.privacy.minCohort \(3\) silos have values of 'age'"):
        simulated(tmp_path, USUAL)


def test_a_job_that_starts_from_a_model_keeps_its_names_and_its_preparation(tmp_path: Path) -> None:
    tables(tmp_path)
    first = simulated(tmp_path, USUAL)
    model = {"initial": {"from": "Checkpoint", "uri": str(first)}}
    assert umbel.read_names(simulated(tmp_path, {"fromModel": True}, "again", model=model)) == umbel.read_names(first)
    cases: list[tuple[Any, Any, str]] = [
        ({"fromModel": True}, DATA | {"features": ["time", "age"]}, "has the features 'age', 'time'; declare these"),
        ({"fromModel": True}, {"features": DATA["features"]}, "has the classes 'well', 'ill'"),
        (None, DATA, "set it to {fromModel: true}"),
        ({"scaling": True}, DATA, "set it to {fromModel: true}"),
    ]
    for number, (prepare, data, said) in enumerate(cases):
        with pytest.raises(UmbelError, match=said):
            simulated(tmp_path, prepare, f"refused-{number}", model=model, data=data)


def test_differential_privacy_refuses_it(tmp_path: Path) -> None:
    noise = {"unit": "Example", "epsilon": 1, "delta": 1e-6, "clip": 1}
    with pytest.raises(JobError, match=r"incompatible with spec\.prepare, whose result gets no noise"):
        resolve(load(manifest(tmp_path, USUAL, privacy={"differentialPrivacy": noise})))


def test_one_approval_covers_the_preparation_that_the_server_runs(tmp_path: Path) -> None:
    jobs = [resolve(load(manifest(tmp_path, it))) for it in (None, USUAL, {"scaling": True})]
    plain, terms, other = map(JobTerms.of, jobs)
    assert "preparation" not in plain.text
    assert terms.digest != other.digest
    approved, served = JobTerms.from_text(terms.text).of_preparation(), JobTerms.of(program_job(jobs[1]))
    assert (approved.client, approved.program, approved.config) == (served.client, served.program, served.config)


@pytest.mark.parametrize(
    ("of_one_person", "said"),
    [
        ("time > 0", "fewer persons than spec.privacy.minExamples"),
        ("age > 0", "age has values of fewer persons"),
        ("outcome == 'ill'", "the class 'ill' has fewer persons"),
    ],
)
def test_the_visits_of_one_person_count_once(tmp_path: Path, of_one_person: str, said: str) -> None:
    tables(tmp_path)
    for path in paths(tmp_path).values():
        rows = pd.read_csv(path)
        rows.loc[:11, "age"] = np.nan
        rows.assign(id=np.where(rows.eval(of_one_person), 99, rows.index)).to_csv(path, index=False)
    (tmp_path / "simulation.yaml").write_text(json.dumps({"tables": {silo: {"person": "id"} for silo in SILOS}}))
    with pytest.raises(UmbelError, match=said):
        simulated(tmp_path, USUAL)


@pytest.mark.parametrize("verb", ["simulate", pytest.param("run", marks=pytest.mark.process)])
def test_the_console_and_the_report_show_the_scaling(tmp_path: Path, verb: str) -> None:
    ages = tables(tmp_path).age
    data = [f"--data={silo}={path}" for silo, path in paths(tmp_path).items()]
    said = command(verb, manifest(tmp_path, USUAL), *data, "--out", tmp_path / "out", "--quiet")
    row = ["age", f"{ages.mean():.4g}", f"{ages.std(ddof=0):.4g}"]
    assert row in map(str.split, said.splitlines())
    assert "</td><td>".join(row) in (tmp_path / "out/report.html").read_text()
