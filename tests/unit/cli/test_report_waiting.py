"""The report's share of the training phase that silos spent waiting for the slowest one."""

import re
from email.message import Message
from pathlib import Path
from typing import Any

import pytest
from unit.core.sized_jobs import job

from umbel.report import page, records, waiting
from umbel.runner.reporting import settings

SENTENCE = "of the training phase waiting for the slowest one"


def make_record(*arrivals: float, **fields: Any) -> records.Record:
    """Returns a round whose updates have arrived after these seconds."""
    timing = {"seconds": {"gather": 50, "train": max(arrivals), "evaluate": 70}, "clientSeconds": sum(arrivals)}
    return records.parse({"round": 1, "invited": len(arrivals), "full": len(arrivals), **timing, **fields})


def render(record: records.Record, **spec: Any) -> str:
    return page.render(page.Report("x", "Complete", "", 1, dict(settings(job(**spec))), [record]))


def test_the_share_is_that_of_all_silos_time_in_committed_rounds() -> None:
    rounds = [
        make_record(10, 20, 60),  # 90 of 180 s
        make_record(5, 10, full=1, partial=1, timedOut=1, invited=3),  # 5 of 20 s
        make_record(1, 500, outcome="Abandoned"),
        make_record(1, 500, clientSeconds=None),
        make_record(1, 500, awaySeconds=400),
        make_record(500),
    ]
    assert waiting.waiting_share(rounds) == pytest.approx(95 / 200)
    assert waiting.waiting_share(rounds[2:]) is None


def test_only_a_large_share_names_the_remedy() -> None:
    small, large = render(make_record(50, 55, 60)), render(make_record(10, 20, 60))
    assert f"8% {SENTENCE}" in small
    assert waiting.GUIDE not in small
    assert f"50% {SENTENCE}" in large
    assert waiting.GUIDE in large


def test_silos_of_a_buffered_job_do_not_wait() -> None:
    assert SENTENCE not in render(make_record(10, 20, 60), rounds={"mode": "Buffered"})


def test_a_published_release_links_to_its_own_guide(monkeypatch: pytest.MonkeyPatch) -> None:
    package = Message()  # stands in for the metadata that `make release` writes
    package["Version"] = "1.2.3"
    package["Project-URL"] = "Source, https://forge.example.org/umbel"
    monkeypatch.setattr(waiting.metadata, "metadata", lambda name: package)
    (note,) = waiting.waiting_note([make_record(10, 20, 60)])
    assert f'href="https://forge.example.org/umbel/blob/v1.2.3/{waiting.GUIDE}"' in note


def test_the_guide_has_that_section() -> None:
    path, anchor = waiting.GUIDE.split("#")
    headings = re.findall(r"^## (.*)", (Path(__file__).parents[3] / path).read_text("utf-8"), re.MULTILINE)
    assert anchor in [heading.lower().replace(" ", "-") for heading in headings]
