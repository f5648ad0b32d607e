"""What a model's record says, and what it must not say."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from umbel.common.contracts import continued_job
from umbel.job import parse, resolve
from umbel.provenance import origin as origins
from umbel.provenance.record import build_record, narrow_record, parse_history
from umbel.provenance.redaction import redact_values
from umbel.status.silos import SiloRow
from umbel.status.warnings import RESUMED

DIGEST = "sha256:" + "a" * 64
NOISE = {"differentialPrivacy": {"unit": "Member", "epsilon": 8, "delta": 1e-5, "clip": 1}}


def start(
    made_by: str = origins.HUB, state: Path = Path("/nowhere"), *, has_rounds: bool = False, **sections: Any
) -> origins.Origin:
    silos = [{"name": name, "dataset": "d"} for name in "abcd"]
    spec = {"app": {"client": "client:app"}, "seed": 0, "silos": silos, **sections}
    manifest = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "j"}, "spec": spec}
    manifest["metadata"] = {"name": "j", "annotations": {"note": "SECRET-annotation"}}
    return origins.start_origin(state, resolve(parse(manifest)), "uid", made_by, has_rounds=has_rounds)


def attempt(round: int, **changes: Any) -> str:
    line = {"round": round, "attempt": 1, "outcome": "Committed", "invited": 4, "full": 4, "partial": 0}
    return json.dumps(line | {"train": {"loss": 2 / round}, "evaluate": {"loss": 1 / round}} | changes)


def record(origin: origins.Origin, *lines: str, round: int = 2) -> dict[str, Any]:
    return build_record(origin, parse_history(lines or (attempt(1), attempt(2)), round), round, {})


def test_the_best_models_record_ends_at_its_round_but_has_all_the_privacy_spent() -> None:
    lines = [attempt(1, outcome="Abandoned", full=1), attempt(1, attempt=2), attempt(2, epsilon=1.5)]
    best = record(start(privacy=NOISE), *lines, attempt(2, epsilon=1.5), attempt(3, epsilon=2.5), '{"round": 4, "at')
    assert best["rounds"] == {"committed": 2, "abandonedAttempts": 1, "fullUpdates": 8, "partialUpdates": 0}
    assert best["metrics"] == {"train": {"loss": 1}, "evaluate": {"loss": 0.5}}
    assert best["privacy"] == {"unit": "Member", "epsilon": 2.5, "delta": 1e-5, "holds": True}
    assert not record(start(origins.SIMULATION, privacy=NOISE))["privacy"]["holds"]


@pytest.mark.parametrize(
    ("sections", "second_round", "obstacle"),
    [
        ({}, attempt(2), ""),
        ({}, attempt(2, full=3, partial=1), "1 of the 2 rounds lacked a full update"),
        ({}, attempt(2, invited=3, full=3), "1 of the 2 rounds lacked a full update"),
        ({}, attempt(2, invited=5, full=5), "the job's silos have changed"),
        ({}, "damaged", "the history lacks 1 of the 2 rounds"),
        ({"privacy": NOISE}, attempt(2), "differential privacy adds noise"),
        (
            {"continueFrom": "earlier"},
            attempt(2),
            "its first rounds are those of another job, whose settings are not in this record",
        ),
        (
            {"rounds": {"mode": "Buffered", "updates": 3}},
            attempt(2),
            "in buffered mode, the order of the updates counts",
        ),
    ],
)
def test_a_run_is_repeatable_only_with_every_full_update_and_no_noise(
    sections: dict[str, Any], second_round: str, obstacle: str
) -> None:
    made = record(start(**sections), attempt(1), second_round)
    assert (made["repeatable"], made["notRepeatableBecause"]) == (not obstacle, [obstacle] if obstacle else [])


def test_a_test_silo_owes_no_update_and_a_resumed_script_is_no_promise() -> None:
    silos = [*({"name": name, "dataset": "d"} for name in "abcd"), {"name": "e", "dataset": "d", "role": "Evaluate"}]
    origin = start(silos=silos, results={"bySilo": True})
    assert record(origin)["repeatable"]
    assert not record(origin.with_ending("Complete", [RESUMED.code], ()))["repeatable"]


@pytest.mark.parametrize("outcome", ["", "Failed", "Stopped", "Complete"])
def test_only_a_complete_job_knows_that_no_script_has_resumed(outcome: str) -> None:
    origin = start(app={"script": "train.py"}).with_ending(outcome, (), ())
    assert record(origin)["repeatable"] == (outcome == "Complete")


@pytest.mark.parametrize(
    ("made_by", "image", "described"),
    [
        (origins.HUB, f"r.example/i@{DIGEST}", {"name": f"r.example/i@{DIGEST}", "digest": DIGEST}),
        (origins.HUB, "r.example/i:1", {"name": "r.example/i:1", "digest": None}),
        (origins.RUN, f"r.example/i@{DIGEST}", None),
    ],
)
def test_only_an_image_that_has_run_is_named(made_by: str, image: str, described: Any) -> None:
    assert record(start(made_by, app={"client": "client:app", "image": image}))["image"] == described


def test_secrets_and_the_settings_of_single_silos_are_left_out() -> None:
    config = {"hfToken": "SECRET1", "db": {"password": "SECRET2"}, "max_token": 512, "tokenizer": "bert"}
    config |= {"api_key": "SECRET3", "source": "see https://me:SECRET4@data.example/x?sig=SECRET5 first"}
    origin = start(
        app={"client": "client:app", "config": config},
        model={"output": {"uri": "s3://SECRET8/model.safetensors"}, "credentialsSecret": "secret9"},
        tracking={"mlflow": "https://SECRET10.example"},
        strategy={"weights": dict.fromkeys("abcd", 4711)},
        silos=[{"name": name, "dataset": "d", "config": {"ward": "SECRET11"}} for name in "abcd"],
    )
    made = record(origin.with_ending("Complete", (), [SiloRow("a", "Ended", "Code", "SECRET12", rounds="Some")]))
    text = json.dumps(made)
    assert not [word for word in ("SECRET", "secret9", "4711") if word in text]
    app = made["manifest"]["spec"]["app"]
    kept = [app["config"][name] for name in ("max_token", "tokenizer", "source")]
    assert kept == [512, "bert", "see https://data.example/x first"]
    assert made["silos"] == [{"name": "a", "rounds": "Some"}]


@pytest.mark.parametrize(
    ("url", "redacted"),
    [
        ("s3://key:SE/CR+ET@bucket/x", "s3://bucket/x"),
        ("postgresql://me:SE@CRET@host:5432/db", "postgresql://host:5432/db"),
        ("https://me:SECRET@host/model@main", "https://host/model@main"),
        ("https://host:8443/model@main", "https://host:8443/model@main"),
        ("https://[::1]:8443/model@main", "https://[::1]:8443/model@main"),
    ],
)
def test_a_url_loses_its_password_whatever_characters_that_has(url: str, redacted: str) -> None:
    assert redact_values(url) == redacted


def test_secrets_among_a_scripts_arguments_are_left_out() -> None:
    origin = start(app={"script": "train.py", "args": ["--token", "SECRET", "--api-key=SECRET", "--lr", "1"]})
    assert origin.manifest["spec"]["app"]["args"] == ["--token", "(omitted)", "--api-key=(omitted)", "--lr", "1"]


def test_a_silos_copy_has_its_own_config_and_nothing_of_the_others() -> None:
    names = ("north", "south", "west", "east")
    origin = start(silos=[{"name": name, "dataset": f"{name}-scans"} for name in names])
    whole = record(origin.with_ending("Complete", (), [SiloRow(name, "Ended") for name in names]))
    narrowed = narrow_record(whole, {"ward": 7, "password": "SECRET"})
    assert narrowed["manifest"]["spec"]["app"]["config"] == {"ward": 7, "password": "(omitted)"}
    assert not [word for word in (*names, "Updates", "quorum", "Because") if word in json.dumps(narrowed)]


def test_every_release_that_has_run_the_job_is_listed(tmp_path: Path) -> None:
    (this_release,) = start().releases
    origins.write_origin(tmp_path, replace(start(), releases=["0.0.1"]))
    origins.write_origin(tmp_path, start(state=tmp_path))
    assert start(state=tmp_path).releases == ["0.0.1", this_release]


def test_a_continued_job_lists_the_releases_of_the_earlier_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (this_release,) = start().releases
    monkeypatch.setenv(continued_job.STATE_VARIABLE, str(tmp_path))
    monkeypatch.setenv(continued_job.JOB_VARIABLE, "earlier-uid")
    assert start(continueFrom="earlier", has_rounds=True).releases == ["0.5.0 or earlier", this_release]
    origins.write_origin(tmp_path, replace(start(), uid="earlier-uid"))
    assert start(continueFrom="earlier", has_rounds=True).releases == [this_release]


@pytest.mark.parametrize("text", ["", "[]", "{}", "7", '"uid"', '{"uid": "a"'])
def test_a_damaged_origin_counts_as_none(text: str) -> None:
    assert origins.parse_origin(text) is None


def test_the_record_names_the_epochs_that_a_restore_has_lost() -> None:
    origin = replace(start(app={"script": "train.py"}), lost_rounds=2).with_ending("Complete", (), ())
    assert "a restore has lost the epochs of 2 of the rounds" in record(origin)["notRepeatableBecause"]
