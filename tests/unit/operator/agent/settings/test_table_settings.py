"""A site's table settings reach its clients, and its administrator sees the mappings before approving a job."""

import re

import pytest
import yaml
from click.testing import CliRunner
from unit.operator.agent.bench import Machine, Queue
from unit.operator.agent.silo import NAME, World, client, site_file

from umbel.common.contracts import table_environment
from umbel_operator.agent.decisions import client_variables
from umbel_operator.agent.values.request import request_of, requests_text
from umbel_operator.cli.agent.agent import agent

OFFER = {"columns": ["sex", "chol"], "allowTrees": True}
READING = {"localNames": {"sex": '$(Sex) "1"'}, "localValues": {"sex": {"codes": {"M": 1}}, "chol": {"factor": 38.67}}}


def test_a_client_gets_the_settings_in_a_variable_that_nothing_expands() -> None:
    plain, mapped = (
        client_variables.table(client(), site_file(datasets={"named": {"table": it}}))
        for it in (OFFER, OFFER | READING)
    )
    assert plain == {}
    assert table_environment.decode(mapped) == READING
    assert re.fullmatch(r"[\w%.]+", mapped[table_environment.NAME])


def set_table(silo: Machine | Queue | World, reading: dict) -> None:
    datasets = site_file(datasets={"named": {"table": OFFER | reading}}).datasets
    silo.site = silo.site.model_copy(update={"datasets": datasets})


@pytest.mark.parametrize("backend", [Machine, Queue, World])
def test_new_settings_restart_a_client(backend: type, tmp_path) -> None:
    silo, names = backend(tmp_path), {"localNames": READING["localNames"]}

    def started(reading: dict) -> object:
        set_table(silo, reading)
        silo.settle()
        return repr(silo.one("Deployment")["spec"]) if backend is World else silo.only.start.token

    set_table(silo, {})
    silo.settle()
    silo.sign()
    first = started({})
    assert started({}) == first
    assert first != started(READING) != started({}) != started(names)


@pytest.mark.parametrize("backend", [Machine, Queue])
def test_a_process_and_a_batch_job_get_the_variable(backend: type, tmp_path) -> None:
    silo = backend(tmp_path, datasets={"named": {"table": OFFER | READING}})
    silo.settle()
    silo.sign()
    assert table_environment.encode(READING)[table_environment.NAME] in repr(silo.plan().actions)


def test_the_approval_shows_the_mappings(tmp_path) -> None:
    site = {"silo": "hospital-a", "policy": {"images": ["*"]}, "process": {"python": "/p"}}
    (tmp_path / "site.yaml").write_text(yaml.safe_dump(site | {"datasets": {"named": {"table": OFFER | READING}}}))
    (tmp_path / "approvals").mkdir()
    (tmp_path / "approvals/requests.json").write_text(requests_text({NAME: request_of(client())}))
    options = ["--site", str(tmp_path / "site.yaml"), "--backend", "process", "--state-dir", str(tmp_path)]
    for command in (["pending"], ["show", NAME]):
        shown = CliRunner().invoke(agent, [*command, *options], catch_exceptions=False).output
        assert 'sex: read from $(Sex) "1"; M becomes 1' in shown
        assert "chol: multiplied by 38.67" in shown


def test_a_client_gets_only_the_rules_that_bind_its_job() -> None:
    """An older client refuses a setting that it does not know, and must do so only if the setting matters."""
    site = site_file(datasets={"named": {"table": OFFER | {"allowRoundedResults": True, "person": "id"}}})
    table = site.datasets["named"].table
    assert client_variables.table(client(), site) == {}
    assert table.for_client(None) == OFFER
    assert table.for_client({"results": "Rounded"}) == OFFER | {"allowRoundedResults": True, "person": "id"}
    assert table.refusal({"results": "Rounded"}) is None
    assert "counts persons" in table.refusal({})
    plain = site_file(datasets={"named": {"table": OFFER}}).datasets["named"].table
    assert plain.refusal({"results": "Rounded"}) is None
    assert plain.for_client({"results": "Rounded"}) == OFFER
    assert "allowExactResults" in plain.refusal({"results": "Exact"})
    exact = plain.model_copy(update={"allow_exact_results": True})
    handed = [exact.for_client(analysis) for analysis in (None, {"results": "Rounded"}, {"results": "Exact"}, {})]
    assert ["allowExactResults" in settings for settings in handed] == [False, False, True, True]
