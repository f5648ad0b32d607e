"""A manifest means the same to a local command as in a cluster, or the command says where it does not.
tests/charts/test_stored.py compares with real kubectl and Helm."""

import json
from pathlib import Path

import pytest

from umbel.cli.main import run
from umbel.job import JobError, load
from umbel.manifest.stored import changes
from umbel.runner.directory import RunDirectory

HEAD = "apiVersion: umbel.dev/v1alpha1\nkind: FederatedJob\nmetadata: {name: a}\n"
UNSORTED = "{scale: {mass: 800, bill: 5}, layers: [{b: 1, a: 2}]}"
SORTED = '{"layers": [{"a": 2, "b": 1}], "scale": {"bill": 5, "mass": 800}}'


def written(folder: Path, config: str = "{}", own: str = "{}", more: str = "") -> Path:
    spec = f"  app: {{client: 'a:b', config: {config}}}\n  silos: [{{name: a, dataset: d, config: {own}}}]\n  {more}"
    (folder / "job.yaml").write_text(f"{HEAD}spec:\n{spec}\n")
    return folder / "job.yaml"


def test_config_is_sorted_at_every_depth(tmp_path: Path) -> None:
    spec = load(written(tmp_path, UNSORTED, UNSORTED)).spec
    assert json.dumps(spec.app.config) == json.dumps(spec.silos[0].config) == SORTED


def test_a_stored_run_keeps_the_order_with_which_it_began(tmp_path: Path) -> None:
    stored = RunDirectory.create(tmp_path / "run", written(tmp_path, UNSORTED), {})
    assert json.dumps(load(stored.job).spec.app.config) == SORTED
    (stored.path / "run.json").write_text(json.dumps({"uid": "0", "source": str(tmp_path)}))  # as 0.2.0 could write it
    RunDirectory.open(stored.path).save()
    assert list(load(stored.job).spec.app.config["scale"]) == ["mass", "bill"]


@pytest.mark.parametrize(
    ("config", "value", "said"),
    [
        ("{a: Y}", {"a": "Y"}, ".a: Y is text here, but kubectl and Helm read it as true; write 'Y' in quotes"),
        ("{a: [0X1F]}", {"a": ["0X1F"]}, ".a[0]: 0X1F is text here, but kubectl and Helm read it as 31; write"),
        ("{n: 3}", {"n": 3}, ": kubectl and Helm read the key n as false; write 'n' in quotes"),
        ("{depth: null, a: [null]}", {"a": [None], "depth": None}, ".depth: is null, so `kubectl apply` drops the key"),
        ("{rate: 1, <<: {rate: 2}}", {"rate": 1}, ".rate: kubectl and Helm replace this value with the one that"),
        ("{a: [1, 2], b: 1, <<: [{a: {c: 1}}, {b: 1}]}", {"a": [1, 2], "b": 1}, ".a: kubectl and Helm replace this"),
        ("{maxDf: 1.0}", {"maxDf": 1}, ".maxDf: 1.0 becomes the integer 1, because Kubernetes"),
    ],
)
def test_a_value_that_changes_is_kept_and_named(tmp_path: Path, config: str, value: object, said: str) -> None:
    path = written(tmp_path, config, config)
    assert json.dumps(load(path).spec.app.config) == json.dumps(value)
    common, own = map(str, changes(path))
    assert common.startswith(f"spec.app.config{said}")
    assert own.startswith(f"spec.silos[0].config{said}")


def test_an_empty_document_is_skipped_as_by_kubectl(tmp_path: Path) -> None:
    path = written(tmp_path, "{a: 1}")
    path.write_text(f"---\n---\n{path.read_text()}\n---\n# nothing\n")
    assert load(path).spec.app.config == {"a": 1}
    assert changes(path) == []


def test_what_arrives_as_it_is_written_gets_no_warning(tmp_path: Path) -> None:
    assert changes(written(tmp_path, "{a: 'Y', 'n': 1, b: 0.5, c: yes}", more="rounds: {graceSeconds: 1.0}")) == []
    assert changes(written(tmp_path, "&common {a: 1, b: 2}", "{c: 1, <<: *common, a: 3}")) == []
    assert changes(written(tmp_path, own="null", more="rounds: null")) == []


@pytest.mark.parametrize("field", ["levels", "missing"])
def test_a_code_with_a_leading_zero_needs_quotes(tmp_path: Path, field: str) -> None:
    def analysis(codes: str) -> Path:
        spec = f"analysis: {{columns: {{icd: {{{field}: {codes}}}}}, steps: [{{describe: {{}}}}]}}"
        (tmp_path / "job.yaml").write_text(f"{HEAD}spec:\n  {spec}\n")
        return tmp_path / "job.yaml"

    with pytest.raises(JobError, match=rf"icd\.{field}\[1\]: 010 begins with a zero, .*; write '010' in quotes"):
        load(analysis("[0, 010, 0.5]"))
    assert getattr(load(analysis("[0, '010', 0.5]")).spec.analysis.columns["icd"], field) == (0, "010", 0.5)


def test_the_commands_warn(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["new", str(tmp_path / "job"), "--template=numpy"]) == 0
    job, site = tmp_path / "job/job.yaml", tmp_path / "site.yaml"
    job.write_text(job.read_text().replace("config: {", "config: {positive: Y, "))
    site.write_text("silo: a\ndatasets: {d: {volumeClaim: d, table: {columns: [x, y]}}}\n")
    for command, field in (
        (["simulate", str(job), "--quiet", f"--out={tmp_path}/out"], "spec.app.config.positive: Y"),
        (["compare", str(job), "--quiet", f"--out={tmp_path}/compared"], "spec.app.config.positive: Y"),
        (["agent", "check", f"--site={site}"], "datasets.d.table.columns[1]: y"),
    ):
        assert run(command) == 0
        assert f"umbel: warning: {field} is text here" in capsys.readouterr().err
