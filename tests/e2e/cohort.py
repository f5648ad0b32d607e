"""Three hospitals follow the manual from OMOP's tables in PostgreSQL to an analysis and a model.

What they get is compared with a simulation on files that were written without SQL.
"""

import hashlib
import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from docs.data_page import dataset, recipe
from manifests import job_manifest
from process.harness import processes
from umbel_cluster import postgres

from . import datasets
from .hub_backend import Hub
from .local import Simulation
from .table import POLICY, Object

# The columns of OMOP 5.4 that the manual's query reads.
OMOP = """
CREATE TABLE person (person_id integer PRIMARY KEY, gender_concept_id integer NOT NULL, year_of_birth integer NOT NULL);
CREATE TABLE condition_occurrence (person_id integer, condition_concept_id integer, condition_start_date date);
CREATE TABLE death (person_id integer NOT NULL, death_date date NOT NULL);
"""
GENDERS = (8507, 8532)
DIABETES, HYPERTENSION = 201826, 320128
COLUMNS = {"age": {}, "female": {}, "died": {}}
ANALYSIS = {"results": "Rounded", "columns": COLUMNS, "steps": [{"glm": {"formula": "age ~ female + died"}}]}
SCRIPT = {"script": "on_cohort.py", "args": ["{data}"], "sample": "cohort_sample.csv"}
COHORT_POLICY = POLICY | {"scripts": ["on_cohort.py {data}"]}


@dataclass
class Hospital:
    """``rows``: its cohort as CSV. ``ask`` runs `umbel agent`. ``reboot`` kills its agent and its client.
    ``snapshots`` lists what it has of any. ``log`` returns that of its agent."""

    name: str
    database: postgres.Postgres
    rows: str
    ask: Callable[..., str]
    reboot: Callable[[], None]
    snapshots: Callable[[], list[Any]]
    log: Callable[[], str]


def fill_warehouse(database: postgres.Postgres, number: int) -> str:
    """Makes OMOP's tables, and the manual's cohort from them. Returns the rows that it should have."""
    patients = np.random.default_rng(number).integers((30, 0, 0), (90, 2, 2), (160 + 20 * number, 3)).tolist()
    statements = []
    rows = ["age,female,died\n"]
    for person, (age, female, died) in enumerate(patients):
        condition = DIABETES if person % 4 else HYPERTENSION
        statements.append(f"INSERT INTO person VALUES ({person}, {GENDERS[female]}, {2018 - age});")
        for day in ("2018-03-01", "2021-07-15"):
            statements.append(f"INSERT INTO condition_occurrence VALUES ({person}, {condition}, '{day}');")
        if died:
            statements.append(f"INSERT INTO death VALUES ({person}, '2024-01-01');")
        if condition == DIABETES:
            rows.append(f"{age},{female},{died}\n")
    database.sql("\n".join([OMOP, *reversed(statements), recipe("sql", "study.cohort")]))
    return "".join(rows)


def cohort_from(database: postgres.Postgres, **access: Any) -> Object:
    """Returns the manual's dataset with this database."""
    cohort = dataset("cohort")
    cohort["database"] |= {"url": database.url, **access}
    return cohort


def run_study(hub: Hub, hospitals: Sequence[Hospital], prepare: Callable[[Object], None], folder: Path) -> None:
    """Each dataset is named like its hospital. ``prepare`` gives a manifest its image."""
    silos = [{"name": hospital.name, "dataset": hospital.name} for hospital in hospitals]
    last = hospitals[-1]
    analysis = job_manifest(f"analysis-{last.name}", {"app": {}, "analysis": ANALYSIS, "silos": silos})
    training = job_manifest(f"training-{last.name}", {"app": dict(SCRIPT), "silos": silos, "rounds": {"quorum": 3}})
    prepare(analysis)
    prepare(training)
    (folder / "analysis.yaml").write_text(json.dumps(analysis))
    for hospital in hospitals:
        output = hospital.ask("try", f"{folder}/analysis.yaml", "--yes", f"--out={folder}/{hospital.name}.html")
        assert output.splitlines()[-1] == f"passed: the analysis runs on {hospital.name}"

    last.database.stop()
    hub.apply(analysis)
    hub.until(lambda: "DatabaseUnreachable" in json.dumps(hub.job()), "the outage")
    last.database.start()
    _compare_with_files(hub, analysis, hospitals, folder / "analysis")
    assert "the database cannot be reached" in last.log()

    with datasets.gate(hub.data / last.name / "round-2") as is_reached:
        hub.apply(training)
        hub.until(is_reached, "round 2")
        for hospital in hospitals:
            hospital.database.sql("INSERT INTO study.cohort SELECT -n, 99, 1, 1 FROM generate_series(1, 50) n")
        last.reboot()
    _compare_with_files(hub, training, hospitals, folder / "training")

    hub.until(lambda: not any(hospital.snapshots() for hospital in hospitals), "the removal of the snapshots")
    for hospital in hospitals:
        _check_record(hospital, json.dumps(hub.job()))


def _compare_with_files(hub: Hub, manifest: Object, hospitals: Sequence[Hospital], folder: Path) -> None:
    with processes() as started:
        simulation = Simulation(started, folder, [hospital.name for hospital in hospitals])
        simulation.data.mkdir()
        for hospital in hospitals:
            (simulation.data / hospital.name).write_text(hospital.rows)
        simulation.start(manifest)
        expected = simulation.ending()
    ending = hub.ending()
    assert (ending.outcome, expected.outcome) == ("Complete", "Complete"), Hub.story(hub)
    assert ending.result == expected.result


def _check_record(hospital: Hospital, at_hub: str) -> None:
    record = hospital.ask("audit", "--export")
    snapshots = [entry for entry in map(json.loads, record.splitlines()) if entry["audit"] == "snapshot"]
    digest = f"sha256:{hashlib.sha256(hospital.rows.encode()).hexdigest()}"
    expected = (digest, hospital.rows.count("\n") - 1)
    assert [(entry["digest"], entry["rows"]) for entry in snapshots] == [expected] * 3, "a trial and two jobs"
    assert postgres.PASSWORD not in record + hospital.log() + at_hub
    assert digest not in at_hub
