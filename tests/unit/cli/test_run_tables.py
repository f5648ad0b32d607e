"""A stopped analysis goes on only if its tables can be read as before, since a refused step is never repeated."""

from pathlib import Path
from types import SimpleNamespace

import pytest
import xxhash

from umbel.cli import main
from umbel.cli import run as run_command
from umbel.errors import CliError
from umbel.job import load
from umbel.privacy.terms import JobTerms, PrivacyFile
from umbel.runner import table_checks
from umbel.runner.directory import RunDirectory
from umbel.runner.supervisor import RunResult

JOB = """
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: wards}
spec:
  analysis:
    columns: {ward: {levels: [Pädiatrie, Innere], other: true}}
    steps: [{describe: {columns: [ward]}}]
  silos: [{name: a, dataset: a}, {name: b, dataset: b}, {name: c, dataset: c}]
"""
ROWS = "id,ward\n1,Pädiatrie\n2,Innere\n"
ENCODINGS = {"a": "cp1252", "b": "utf-16", "c": "utf-8"}
DECLARED = ("--table=a=a.yaml", "--table=b=b.yaml")
RESUME = ("run", "--resume", "run")
STOPPED = 130


@pytest.fixture
def run(tmp_path, monkeypatch):
    """An analysis whose silos have read their tables without an `encoding`. Once it is resumed, it stops at once."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(run_command, "run_job", lambda *_, **__: RunResult("Stopped", "", None))
    Path("job.yaml").write_text(JOB, "utf-8")
    run = RunDirectory.create(Path("run"), Path("job.yaml"), {name: Path(f"{name}.csv") for name in ENCODINGS})
    for name, encoding in ENCODINGS.items():
        Path(f"{name}.csv").write_bytes(ROWS.encode(encoding))
        Path(f"{name}.yaml").write_text(f"encoding: {encoding}")
        run.silo_state(name).mkdir(parents=True)
        (run.silo_state(name) / "table-digest").write_text(xxhash.xxh3_128_hexdigest(ROWS.encode(encoding)))
    return run


def refusal(capsys, *arguments):
    facts = Path("run/run.json").read_bytes()
    assert main.run(list(arguments)) == 2
    assert Path("run/run.json").read_bytes() == facts
    return capsys.readouterr().err


def test_a_run_waits_for_the_encodings_and_keeps_them(run, capsys):
    said = refusal(capsys, *RESUME)
    assert "a.csv: line 2 is not utf-8 text; set `encoding`" in said
    assert "--table a=FILE" in said
    assert "save" not in said, "a converted file would be another table"
    assert "`encoding: utf-16`. Write that in a YAML file" in refusal(capsys, *RESUME, DECLARED[0])
    assert main.run([*RESUME, *DECLARED]) == STOPPED
    assert RunDirectory.open(run.path).facts.tables == {"a": {"encoding": "cp1252"}, "b": {"encoding": "utf-16"}}
    assert main.run([*RESUME]) == STOPPED
    assert main.run([*RESUME, *DECLARED]) == STOPPED


def test_a_run_waits_until_a_converted_file_is_restored(run, capsys):
    Path("a.csv").write_bytes(ROWS.encode())
    assert "a.csv: the table has changed since the job began; restore" in refusal(capsys, *RESUME)
    Path("a.csv").write_bytes(ROWS.encode("cp1252"))
    assert main.run([*RESUME, *DECLARED]) == STOPPED


def test_later_steps_cannot_read_a_table_in_another_way(run, capsys):
    assert "c.csv as utf-8" in refusal(capsys, *RESUME, "--table=a.yaml", DECLARED[1])
    assert main.run([*RESUME, *DECLARED]) == STOPPED
    Path("a.yaml").write_text("encoding: cp850")
    assert "a.csv as cp1252" in refusal(capsys, *RESUME, *DECLARED)


def test_other_settings_are_kept_and_cannot_change(run, capsys):
    run.facts.tables = {"a": {"lastRow": 3}, "b": {"lastRow": 3}}
    run.save()
    Path("a.yaml").write_text("{encoding: cp1252, lastRow: 2}")
    assert "only `encoding`; remove `lastRow`" in refusal(capsys, *RESUME, *DECLARED)
    Path("a.yaml").write_text("{encoding: cp1252, lastRow: 3}")
    assert main.run([*RESUME, *DECLARED]) == STOPPED
    assert RunDirectory.open(run.path).facts.tables["b"] == {"encoding": "utf-16", "lastRow": 3}


def test_a_remote_silo_does_not_join_again_without_its_encoding(run):
    privacy = PrivacyFile(JobTerms.of(load(run.job))).text
    terms = SimpleNamespace(client="umbel.analytics:app", dataset="a", privacy=privacy, table={})
    with pytest.raises(CliError, match="resume it with `--table a=FILE`, and copy the new bundle"):
        table_checks.check_joining(terms, Path("a.csv"), run.silo_state("a"))
    terms.table = {"encoding": "cp1252"}
    table_checks.check_joining(terms, Path("a.csv"), run.silo_state("a"))


@pytest.mark.parametrize(("silo", "earlier", "other"), [("c", "{}", "cp1252"), ("a", "encoding: cp1252", "cp850")])
def test_a_remote_silo_cannot_read_its_table_in_another_way(run, silo, earlier, other):
    (run.silo(silo) / "table.yaml").write_text(earlier)  # as `umbel join` has unpacked it
    privacy = PrivacyFile(JobTerms.of(load(run.job))).text
    terms = SimpleNamespace(client="umbel.analytics:app", dataset=silo, privacy=privacy, table={"encoding": other})
    with pytest.raises(CliError, match=f"began to read {silo}.csv as {ENCODINGS[silo]}"):
        table_checks.check_joining(terms, Path(f"{silo}.csv"), run.silo_state(silo))
    terms.table = {"encoding": ENCODINGS[silo]}
    table_checks.check_joining(terms, Path(f"{silo}.csv"), run.silo_state(silo))


def test_a_dry_run_reads_the_tables_that_it_is_given(run, capsys):
    dry_run = ("run", "job.yaml", "--dry-run", "--data=a=a.csv")
    assert "a.csv: line 2 is not utf-8 text; save the table" in refusal(capsys, *dry_run)
    assert main.run([*dry_run, DECLARED[0]]) == 0
