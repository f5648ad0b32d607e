"""``umbel agent show``: the summary follows the terms, and other people's text stays text."""

from __future__ import annotations

import asyncio
import json
import re
from html.parser import HTMLParser
from pathlib import Path
from typing import Any

import pytest
from unit.operator.agent.silo import IMAGE, NAME, client
from unit.operator.agent.test_privacy import BUDGET, MASKED, Silo, noisy

from umbel.errors import CliError
from umbel.job import parse, resolve
from umbel.privacy.terms import JobTerms
from umbel_operator.agent.approvals.request import ApprovalRequest, request_of, requests_text
from umbel_operator.agent.policy import Decision
from umbel_operator.agent.record import entries, writer
from umbel_operator.agent.record.store import RecordFolder

HOSTILE = '</code><script>alert(1)</script><img src="//elsewhere">\u202e\x1b[2J'
NOISE = {**BUDGET, "epsilon": 1, "clip": 1}
ANALYSIS = {"columns": {"age": {"from": "Alter"}}, "steps": [{"describe": {"title": "<b>Ages</b>"}}]}
PREDICTING = {
    "columns": {"age": {}, "ill": {"above": 0}, "risk": {"compute": "predict(model)"}},
    "steps": [{"glm": {"name": "model", "formula": "ill ~ age", "auc": True, "covariance": True}}],
}
OF_MODELS = ["takes each only once", "predict(model)", "narrow bins", "cross tables of a model"]


class Page(HTMLParser):
    def __init__(self, source: str) -> None:
        super().__init__()
        self.tags: set[str] = set()
        self.text = ""
        self.feed(source)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags |= {tag, *(name for name, _ in attrs)}

    def handle_data(self, data: str) -> None:
        self.text += data


def manifest(folder: Path, **spec: Any) -> Path:
    silos = [{"name": name, "dataset": "named"} for name in ("hospital-a", "b", "c")]
    whole = {"app": {"image": IMAGE, "client": "ct.client:app"}, "silos": silos, **spec}
    job = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "digits"}, "spec": whole}
    (folder / "job.yaml").write_text(json.dumps(job))
    return folder / "job.yaml"


def asked(silo: Silo, **spec: Any) -> ApprovalRequest:
    silo.file.write_text(silo.file.read_text().replace('"Auto"', '"Manual"'))
    request = request_of(client(**spec))
    (silo.state / "approvals").mkdir(exist_ok=True)
    (silo.state / "approvals/requests.json").write_text(requests_text({NAME: request}))
    return request


@pytest.mark.parametrize(
    ("spec", "said", "unsaid"),
    [
        ({}, ["sees this silo's own values", "adds no noise", "can memorize", "The site file refuses"], ["masked"]),
        (
            {"privacy": {"secureAggregation": "Everyone"}},
            ["only their sum over at least 3 silos", "b, c", "has not pinned"],
            ["own values", "leaving it out"],
        ),
        (
            {"privacy": {"differentialPrivacy": NOISE}},
            [
                "noise before they leave",
                "ε = 1 and δ = 1e-05",
                "at most 73.2 %",
                "None leave",
                "from 0 to",
                "would allow",
            ],
            ["can memorize", "Warning"],
        ),
        (
            {"privacy": {"differentialPrivacy": {**NOISE, "unit": "Member", "epsilon": 1000}}},
            ["Warning", "if the hub really adds", "right almost always", "own values"],
            ["noise before they leave"],
        ),
        ({}, ["each row's score and label", "a column's mean"], []),
        (
            {"privacy": {"secureAggregation": "Everyone", "minCohort": 1, "allowSmallCohort": True}},
            ["do not report a metric, it can be this silo's own value"],
            [],
        ),
        *(
            (
                {
                    "silos": [{"name": name, "dataset": "named"} for name in ("hospital-a", *"bcdefghi")],
                    "rounds": {"quorum": quorum},
                    "privacy": {"secureAggregation": level},
                },
                [f"If {colluders} with the hub"],
                [],
            )
            for level, quorum, colluders in (
                ("Quorum", 5, "even one other silo works"),
                ("Quorum", 7, "5 of the 8 other silos work"),
                ("Quorum", 9, "all 8 other silos work"),
                ("Everyone", 9, "all 8 other silos work"),
            )
        ),
        (
            {
                "silos": [{"name": name, "dataset": "named"} for name in ("hospital-a", *"bcd")],
                "rounds": {"quorum": 3},
                "strategy": {"weights": {"hospital-a": 97, "b": 500, "c": 2, "d": 1}},
                "privacy": {"secureAggregation": "Quorum"},
            },
            ["up to 97 % of the weight", "b: 500"],
            ["to its disk"],
        ),
        ({"server": {"spool": "Encrypted"}}, ["to its disk, encrypted", "terms with this digest"], ["has no terms"]),
        (
            {"analysis": ANALYSIS | {"columns": {"age": {"above": 0}, "young": {"compute": "age == 0"}}}, "app": {}},
            ['young: {"compute": "age == 0"}', 'age: {"above": 0'],
            ["age, young", *OF_MODELS],
        ),
        ({"analysis": PREDICTING, "app": {}}, OF_MODELS, []),
        ({"analysis": ANALYSIS, "app": {}}, ["Alter", "<b>Ages</b>", "single rows", "hub chooses"], ["Model updates"]),
    ],
)
def test_a_manifest_is_described_by_its_terms(
    tmp_path: Path, spec: dict[str, Any], said: list[str], unsaid: list[str]
) -> None:
    """The bound on guesses is e / (1 + e) = 0.7311, rounded up."""
    silo = Silo(tmp_path)
    silo.open()
    text = Page(silo.command("show", "--html", f"--manifest={manifest(tmp_path, **spec)}")).text
    assert ([it for it in said if it not in text], [it for it in unsaid if it in text]) == ([], [])


def test_a_job_that_does_not_fit_the_ledger_is_shown_as_such(tmp_path: Path) -> None:
    silo, path = Silo(tmp_path), manifest(tmp_path, privacy={"differentialPrivacy": {**NOISE, "epsilon": 8}})
    silo.open(3)
    assert "It cannot start: it would take" in Page(silo.command("show", "--html", f"--manifest={path}")).text


def test_the_manifest_and_its_job_show_the_same_terms(tmp_path: Path) -> None:
    silo, path = Silo(tmp_path), manifest(tmp_path, privacy={"differentialPrivacy": NOISE})
    terms = JobTerms.of(resolve(parse(json.loads(path.read_text()))))
    request = asked(silo, terms=terms.text)
    before, after = silo.command("show", f"--manifest={path}"), silo.command("show", "default/digits")
    assert re.findall("[0-9a-f]{64}", before) == ["0" * 64, terms.digest.hex()]
    assert re.findall("[0-9a-f]{64}", after) == ["0" * 64, request.fingerprint, terms.digest.hex()]


def test_a_job_with_a_selector_has_the_terms_that_it_gets_with_any_silos(tmp_path: Path) -> None:
    silo, spec = Silo(tmp_path), {"privacy": {"differentialPrivacy": NOISE}, "rounds": {"quorum": 3}}
    silo.open()
    five = [{"name": name, "dataset": "named"} for name in ("hospital-a", *"bcde")]
    listed = silo.command("show", f"--manifest={manifest(tmp_path, silos=five, **spec)}")
    selector = {"matchLabels": {"kind": "hospital"}, "dataset": "named"}
    path = manifest(tmp_path, silos=[], siloSelector=selector, **spec)
    assert silo.command("show", f"--manifest={path}") == listed


def test_only_the_request_with_the_digest_of_the_page_is_approved(tmp_path: Path) -> None:
    silo = Silo(tmp_path)
    signed, changed = asked(silo, terms=noisy(1).text), asked(silo, terms=noisy(2).text)
    with pytest.raises(CliError, match="has another digest"):
        silo.command("approve", NAME, f"--digest={signed.fingerprint}")
    assert "It waits" in silo.command("show", "digits")
    silo.command("approve", NAME, f"--digest={changed.fingerprint}")
    assert "Status: Approved by" in silo.command("show", NAME)


def test_text_from_the_hub_stays_text(tmp_path: Path) -> None:
    silo = Silo(tmp_path)
    terms = {**json.loads(MASKED.text), "config": {HOSTILE: HOSTILE}, "metrics": {HOSTILE: [0, 1]}}
    asked(silo, terms=json.dumps(terms), submitter=HOSTILE)
    source = silo.command("show", "digits", "--html")
    page = Page(source)
    assert not page.tags & {"script", "img", "src", "href"}
    assert "</code><script>alert(1)</script>" in page.text
    assert not set("\u202e\x1b") & set(page.text + silo.command("show", "digits"))


def test_a_job_that_nobody_was_asked_about_comes_from_the_audit_record(tmp_path: Path) -> None:
    silo, request = Silo(tmp_path), request_of(client(terms=noisy(1).text, submitter="ada"))
    with pytest.raises(CliError, match="knows no such job"):
        silo.command("show", "digits")
    asyncio.run(writer.append(RecordFolder(silo.state), [entries.decided(request, Decision("PolicyAllows"), None)]))
    shown = silo.command("show", "digits")
    assert [it in shown for it in (request.fingerprint, "| ada", "last has it as allowed")] == [True] * 3


def test_bad_input_gets_one_message(tmp_path: Path) -> None:
    silo = Silo(tmp_path)
    with pytest.raises(CliError, match="either a JOB or a --manifest"):
        silo.command("show")
    others = [{"name": name, "dataset": "named"} for name in "abc"]
    with pytest.raises(CliError, match="does not have this silo, hospital-a"):
        silo.command("show", f"--manifest={manifest(tmp_path, silos=others)}")
