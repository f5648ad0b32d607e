"""What the agent's messages and the manual advise about its key and its ledgers, carried out with its commands."""

from collections.abc import Callable
from pathlib import Path

import pytest
import yaml
from commands import umbel


@pytest.fixture
def agent(tmp_path: Path) -> Callable[..., str]:
    def command(*words: str, fails: bool = False) -> str:
        return umbel("agent", *words, *where, fails=fails)

    scans = {"budget": {"unit": "Example", "epsilon": 4, "delta": 1e-5}}
    site = {"silo": "a", "datasets": {"scans": scans}, "process": {"python": "/srv/venv/bin/python"}}
    (tmp_path / "site.yaml").write_text(yaml.safe_dump(site))
    where = ("--site", tmp_path / "site.yaml", "--state-dir", tmp_path, "--backend=process")
    return command


def test_a_removed_signing_key_is_replaced_and_the_ledgers_stay(agent: Callable[..., str], tmp_path: Path) -> None:
    before, ledgers = agent("fingerprint"), agent("ledger", "--open=scans", "--spent=2")
    (tmp_path / "privacy/agent.key").write_text("damaged")
    assert "remove it to generate a new key" in agent("fingerprint", fails=True)
    (tmp_path / "privacy/agent.key").unlink()
    assert before != agent("fingerprint") == agent("fingerprint")
    assert agent("ledger") == ledgers


def test_damaged_ledgers_are_removed_and_opened_again(agent: Callable[..., str], tmp_path: Path) -> None:
    agent("ledger", "--open=scans", "--spent=0")
    (tmp_path / "privacy/ledgers.json").write_text("{")
    assert "remove it and open the ledgers again" in agent("ledger", fails=True)
    (tmp_path / "privacy/ledgers.json").unlink()
    assert "all: no ledger is open" in agent("ledger")
    _, scans, *_ = agent("ledger", "--open=scans", "--spent=3").splitlines()
    assert float(scans.split()[-1]) == pytest.approx(3, abs=0.01)


def test_a_budget_is_added_and_raised(agent: Callable[..., str], tmp_path: Path) -> None:
    site = yaml.safe_load((tmp_path / "site.yaml").read_text())
    assert "has no datasets.rows.budget; add one" in agent("ledger", "--open=rows", "--spent=2", fails=True)
    site["datasets"]["rows"] = {"budget": {"unit": "Example", "epsilon": 2, "delta": 1e-5}}
    (tmp_path / "site.yaml").write_text(yaml.safe_dump(site))
    agent("ledger", "--open=rows", "--spent=2")
    assert "raise the budget's epsilon" in agent("ledger", "--open=rows", "--spent=0", fails=True)
    site["datasets"]["rows"]["budget"]["epsilon"] = 6
    (tmp_path / "site.yaml").write_text(yaml.safe_dump(site))
    *_, budget, spent = agent("ledger").splitlines()[1].split()
    assert (budget, float(spent)) == ("6", pytest.approx(2, abs=0.01))


@pytest.mark.parametrize(
    ("first", "second", "is_refused"),
    [
        ({"path": "/srv/ward"}, {"path": "/srv/ward/"}, True),
        ({"path": "/srv/ward"}, {"path": "/srv/icu"}, False),
        ({"path": "/srv/ward", "env": {"COHORT": "a"}}, {"path": "/srv/ward", "env": {"COHORT": "b"}}, False),
        ({"database": {"url": "sqlite:///a", "query": "SELECT 1"}},) * 2 + (True,),
        ({}, {}, False),
    ],
)
def test_the_same_data_get_no_second_ledger(
    agent: Callable[..., str], tmp_path: Path, first: dict[str, object], second: dict[str, object], is_refused: bool
) -> None:
    site = yaml.safe_load((tmp_path / "site.yaml").read_text())
    budget = site["datasets"]["scans"]
    site["datasets"] = {"first": budget | first, "second": budget | second}
    (tmp_path / "site.yaml").write_text(yaml.safe_dump(site))
    agent("ledger", "--open=first", "--spent=0")
    output = agent("ledger", "--open=second", "--spent=0", fails=is_refused)
    assert ("datasets.first has the same data" in output) == is_refused
    assert ("no ledger is open" in agent("ledger")) == is_refused
