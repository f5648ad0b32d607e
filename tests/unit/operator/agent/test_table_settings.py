"""A site's table settings reach its clients, and its administrator sees the mappings before approving a job."""

from __future__ import annotations

import re

import yaml
from click.testing import CliRunner
from unit.operator.agent.silo import NAME, client, site_file

from umbel.common import table_variable
from umbel_operator.agent import client_variables
from umbel_operator.agent.approvals.request import request_of, requests_text
from umbel_operator.cli.at_silo.agent import agent

OFFER = {"columns": ["sex", "chol"], "allowTrees": True}
READING = {"localNames": {"sex": '$(Sex) "1"'}, "localValues": {"sex": {"codes": {"M": 1}}, "chol": {"factor": 38.67}}}


def test_a_client_gets_the_settings_in_a_variable_that_nothing_expands() -> None:
    plain, mapped = (
        client_variables.of_job(client(), site_file(datasets={"named": {"table": it}}))
        for it in (OFFER, OFFER | READING)
    )
    assert plain == {}
    assert table_variable.decode(mapped) == READING
    assert re.fullmatch(r"[\w%.]+", mapped[table_variable.NAME])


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
