"""The output of Slurm 22.05's commands is parsed, and broken output is refused."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from umbel_operator.agent.backends.slurm.scheduler import output
from umbel_operator.agent.backends.slurm.scheduler.base import BatchJob
from umbel_operator.agent.backends.slurm.scheduler.output import (
    FIELD,
    RECORD,
    NotUnderstood,
    code_and_signal,
    wait_status,
)


def record(*fields: str, limit: str = "UNLIMITED", preempted: str = "N/A") -> str:
    return FIELD.join((*fields, limit, preempted)) + RECORD


RUNNING = record(
    *("1", "RUNNING", "None", "0", "0", "1795549288", "1795549289", "1795551089", "umbel-a", "umbel silo=a"),
    limit="30:00",
)
EXITED = record(
    *("6", "FAILED", "NonZeroExitCode", "19200", "2", "1795549288", "1795549289", "1795549290", "umbel-b", "(null)"),
    limit="1-00:00:00",
    preempted="1795549289",
)
PENDING = record("2", "PENDING", "PartitionTimeLimit", "0", "0", "1795549288", "N/A", "N/A", "umbel-c", "(null)")
ENDING = record("5", "COMPLETING", "NonZeroExitCode", "512", "0", "1", "2", "3", "sbatch", "(null)")


def test_a_queue_of_four() -> None:
    assert output.queue("\n".join((RUNNING, EXITED, PENDING, ENDING)) + "\n") == [
        BatchJob("1", "RUNNING", "umbel-a", "umbel silo=a", "", 1795549288, 1795549289, limit=1800),
        BatchJob(
            *("6", "FAILED", "umbel-b", "", "NonZeroExitCode"),
            *(1795549288, 1795549289, 1795549290, 75, 0),
            restarts=2,
            limit=86_400,
            preempted=True,
        ),
        BatchJob("2", "PENDING", "umbel-c", "", "PartitionTimeLimit", 1795549288),
        BatchJob("5", "COMPLETING", "sbatch", "", "NonZeroExitCode", 1, 2, 3, 2, 0),
    ]


def test_an_empty_queue() -> None:
    assert output.queue("") == output.queue("\n") == []


def test_a_line_break_in_another_jobs_comment_is_harmless() -> None:
    strange = record("9", "RUNNING", "None", "0", "0", "1", "2", "3", "x", "two\nlines | of it")
    first, second = output.queue(f"{strange}\n{RUNNING}\n")
    assert (first.comment, second.id) == ("two\nlines | of it", "1")


@pytest.mark.parametrize(
    "text",
    [
        "slurm_load_jobs error: Unable to contact slurm controller",
        RUNNING.replace(FIELD, "|"),
        RUNNING + "\n7" + FIELD,
        record("x", "RUNNING", "None", "0", "0", "1", "2", "3", "umbel-x", ""),
        record("1", "", "None", "0", "0", "1", "2", "3", "umbel-x", ""),
        record("1", "RUNNING", "None", "0", "0", "yesterday", "2", "3", "umbel-x", ""),
    ],
)
def test_broken_output_is_not_an_empty_queue(text: str) -> None:
    with pytest.raises(NotUnderstood):
        output.queue(text)


def test_a_broken_entry_of_another_job_hides_no_client() -> None:
    strange = record("8", "RUNNING", "None", "0", "0", "tomorrow", "2", "3", "simulation", "")
    assert [job.id for job in output.queue(f"{strange}\n{RUNNING}\n")] == ["1"]


def test_accounting() -> None:
    text = FIELD.join(
        (
            "12",
            "CANCELLED by 1000",
            "None",
            "0:15",
            "100",
            "110",
            "120",
            "umbel-a",
            "umbel silo=a",
            "01:30:00",
        )
    )
    assert output.history(text + "\n") == [
        BatchJob("12", "CANCELLED", "umbel-a", "umbel silo=a", "", 100, 110, 120, 0, 15, limit=5400)
    ]


def test_the_id_of_a_new_job() -> None:
    assert output.submitted("12\n") == "12"
    assert output.submitted("12;cluster\n") == "12"
    for text in ("", "Submitted batch job 12\n", "12\n13\n", "-1", "sbatch: lua: welcome\n12"):
        with pytest.raises(NotUnderstood):
            output.submitted(text)


@given(code=st.integers(0, 255), signal=st.integers(0, 64))
def test_exit_codes_of_both_commands_are_the_same(code: int, signal: int) -> None:
    assert wait_status(str(code << 8 | signal)) == code_and_signal(f"{code}:{signal}") == (code, signal)
    assert wait_status(f"{code}:{signal}") == (code, signal)


@given(st.text(max_size=200))
def test_any_output_is_parsed_or_refused(text: str) -> None:
    for read in (output.queue, output.history, output.submitted):
        with contextlib.suppress(NotUnderstood):
            read(text)


fields = st.text(st.characters(codec="utf-8", exclude_characters=FIELD + RECORD), max_size=20)


@given(st.lists(st.lists(fields, min_size=9, max_size=11), max_size=5))
def test_any_fields_are_parsed_or_refused(jobs: list[list[str]]) -> None:
    try:
        assert len(output.queue("\n".join(record(*job) for job in jobs))) <= len(jobs)
    except NotUnderstood:
        assert jobs
