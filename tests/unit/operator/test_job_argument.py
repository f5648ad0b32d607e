"""The commands for a job on a hub check its name before they ask the hub."""

import click
import pytest

from umbel.errors import CliError
from umbel_operator.cli.results.model import get, logs, report, rm
from umbel_operator.cli.results.status import status


def job_name(command: click.Command, given: str) -> object:
    (job,) = (parameter for parameter in command.params if parameter.name == "job")
    return job.process_value(click.Context(command), given)


@pytest.mark.parametrize("command", [logs, get, report, rm])
@pytest.mark.parametrize("given", ["runs/np", "np/", ".", "job.yaml", ""])
def test_what_cannot_be_a_name_is_refused(command: click.Command, given: str) -> None:
    with pytest.raises(CliError, match="for jobs on a hub, and a local run has its log"):
        job_name(command, given)


@pytest.mark.parametrize("given", ["runs/np", "np/", ".", "job.yaml", ""])
def test_status_refuses_what_is_neither_a_name_nor_a_run(given: str) -> None:
    with pytest.raises(CliError, match="neither a valid job name nor the directory of a run"):
        job_name(status, given)


@pytest.mark.parametrize("given", ["np-2", "fj/np-2", "federatedjob.umbel.dev/np-2"])
def test_the_kind_may_come_before_the_name(given: str) -> None:
    assert job_name(status, given) == "np-2"
