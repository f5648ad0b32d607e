"""A silo works only for the job that it has approved, and counts its questions on disk."""

import json
from pathlib import Path
from typing import Any

import pytest
from unit.manifest.program_manifests import ANALYSIS, manifest

from umbel.client.connection.member import RefusedError
from umbel.job import parse, resolve
from umbel.privacy.terms import JobTerms, PrivacyFile
from umbel.programs import answering_code as code
from umbel.programs.answering_member import agreed_context
from umbel.sdk.questions import Refusal
from umbel.wire import umbel_pb2 as pb

JOB = resolve(parse(manifest(analysis=ANALYSIS)))
APPROVED = PrivacyFile.from_text(PrivacyFile(JobTerms.of(JOB), table={"columns": ["age"]}).text)


def welcome(**changes: Any) -> pb.Welcome:
    served = {"analysis_json": json.dumps(JOB.spec.analysis_json()), "silos": 4, "min_cohort": 3, "min_examples": 11}
    return pb.Welcome(protocol_version=1, config_json="{}", program=pb.Program(**served | changes))


def test_both_sides_have_the_columns_in_one_order() -> None:
    context = agreed_context(APPROVED, welcome())
    assert list(context["analysis"]["columns"]) == ["sex", "age"]
    assert context["table"] == {"columns": ["age"]}


@pytest.mark.parametrize(
    ("changes", "field"),
    [
        ({"analysis_json": json.dumps(JOB.spec.analysis_json()).replace('"age"', '"name"')}, "spec.analysis"),
        ({"analysis_json": "null"}, "spec.analysis"),
        ({"min_examples": 1}, "minExamples"),
        ({"min_cohort": 1}, "minCohort"),
        ({"silos": 2}, "minCohort"),
    ],
)
def test_another_job_than_the_approved_one_is_refused(changes: dict[str, Any], field: str) -> None:
    with pytest.raises(RefusedError, match=field):
        agreed_context(APPROVED, welcome(**changes))


def test_other_settings_than_the_approved_ones_are_refused() -> None:
    served = welcome()
    served.config_json = '{"column": "name"}'
    with pytest.raises(RefusedError, match=r"spec\.app\.config"):
        agreed_context(APPROVED, served)


def test_a_job_that_trains_is_refused() -> None:
    with pytest.raises(RefusedError, match="does not recognize the server's questions"):
        agreed_context(APPROVED, pb.Welcome(protocol_version=1))


def test_a_restart_does_not_reset_the_number_of_questions(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(code, "MAX_QUESTIONS", 2)
    for name in ("one", "two"):
        code.QuestionLog(tmp_path).admit("uid", name, b"abc")
    with pytest.raises(Refusal, match="TooManyQuestions"):
        code.QuestionLog(tmp_path).admit("uid", "three", b"")
    logged = [json.loads(line) for line in (tmp_path / code.LOG).read_text().splitlines()]
    assert [(it["question"], it["payloadBytes"]) for it in logged] == [("one", 3), ("two", 3)]
