"""``umbel agent show``: the summary follows the terms, and other people's text stays text."""

import asyncio
import json
import re
from html.parser import HTMLParser
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from unit.operator.agent.private_jobs import BUDGET, MASKED, Silo, noisy
from unit.operator.agent.shown_manifests import manifest
from unit.operator.agent.silo import IMAGE, NAME, client, site_file

from umbel.errors import CliError
from umbel.job import parse, resolve
from umbel.privacy.terms import JobTerms
from umbel_operator.agent.approval_page.parts import JobSummary
from umbel_operator.agent.approval_page.sections import JobAtSilo, sections
from umbel_operator.agent.audit import entries
from umbel_operator.agent.decisions.policy import Decision
from umbel_operator.agent.storage import audit_record
from umbel_operator.agent.storage.audit_parts import RecordFolder
from umbel_operator.agent.values.request import ApprovalRequest, request_of, requests_text
from umbel_operator.cli.agent.agent import agent

HOSTILE = '</code><script>alert(1)</script><img src="//elsewhere">\u202e\x1b[2J'
NOISE = {**BUDGET, "epsilon": 1, "clip": 1}
ANALYSIS = {"columns": {"age": {"from": "Alter"}}, "steps": [{"describe": {"title": "<b>Ages</b>"}}]}
PREDICTING = {
    "results": "Exact",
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
            ["own values", "by excluding this silo"],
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
        *(
            (
                {"strategy": {"name": strategy}, "privacy": {"allowIndividualRelease": True}},
                ["Warning. spec.privacy.allowIndividualRelease", "this silo's update alone"],
                ["promises to publish only"],
            )
            for strategy in ("Median", "own:Strategy")
        ),
        ({}, ["In short", "The hub sees what this silo sends", "computers that coordinate"], ["has pinned"]),
        ({"privacy": {"secureAggregation": "Everyone"}}, ["cancel out in the sum", "A silo has pinned the keys"], []),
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
        ({"analysis": ANALYSIS, "app": {}}, ["Alter", "<b>Ages</b>", "single rows", "/bin/false"], ["Model updates"]),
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
    assert re.findall("[0-9a-f]{64}", before) == [terms.digest.hex()]
    assert re.findall("[0-9a-f]{64}", after) == [request.fingerprint, request.fingerprint, terms.digest.hex()]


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
    with pytest.raises(CliError, match="the digest does not match"):
        silo.command("approve", NAME, f"--digest={signed.fingerprint}")
    with pytest.raises(CliError, match="specify all 64 characters"):
        silo.command("approve", NAME, f"--digest={changed.fingerprint[:12]}")
    assert "It waits" in silo.command("show", "digits")
    silo.command("approve", NAME, f"--digest={changed.fingerprint}")
    assert "Status: Approved by" in silo.command("show", NAME)


def test_text_from_the_hub_stays_text(tmp_path: Path) -> None:
    silo = Silo(tmp_path)
    terms = {**json.loads(MASKED.text), "config": {HOSTILE: HOSTILE}, "metrics": {HOSTILE: [0, 1]}}
    asked(silo, terms=json.dumps(terms), submitter=HOSTILE, purpose=HOSTILE, contact=HOSTILE)
    source = silo.command("show", "digits", "--html")
    page = Page(source)
    assert not page.tags & {"script", "img", "src", "href"}
    assert "</code><script>alert(1)</script>" in page.text
    assert not set("\u202e\x1b") & set(page.text + silo.command("show", "digits") + silo.command("pending"))


def test_a_job_that_nobody_was_asked_about_comes_from_the_audit_record(tmp_path: Path) -> None:
    silo, request = Silo(tmp_path), request_of(client(terms=noisy(1).text, submitter="ada"))
    with pytest.raises(CliError, match="not found in this silo"):
        silo.command("show", "digits")
    asyncio.run(
        audit_record.append(RecordFolder(silo.state), [entries.decided(request, Decision("PolicyAllows"), None)])
    )
    shown = silo.command("show", "digits")
    assert [it in shown for it in (request.fingerprint, "| ada", "last has it as allowed")] == [True] * 3
    asyncio.run(audit_record.append(RecordFolder(silo.state), [{"audit": "gone", "name": request.name}]))
    assert "Its client was removed" in " ".join(silo.command("show", "digits").split())


@pytest.mark.parametrize(
    ("backend", "section", "runs"),
    [
        ("process", {"python": "/srv/python", "appPath": ["/srv/study"]}, ["/srv/python", "/srv/study"]),
        ("slurm", {"python": "/srv/python", "appPath": ["/srv/study"]}, ["/srv/python", "/srv/study"]),
        ("slurm", {"container": {}}, [IMAGE]),
        ("kubernetes", None, [IMAGE]),
    ],
)
def test_the_page_names_the_code_that_runs(tmp_path: Path, backend: str, section: Any, runs: list[str]) -> None:
    site = {"silo": "hospital-a", "datasets": {"named": {}}, **({backend: section} if section else {})}
    (tmp_path / "site.yaml").write_text(json.dumps({**site, "policy": {"images": ["*"]}}))
    where = [f"--site={tmp_path / 'site.yaml'}", f"--backend={backend}", f"--manifest={manifest(tmp_path)}"]
    text = CliRunner().invoke(agent, ["show", *where], catch_exceptions=False).output
    assert [it for it in ("/srv/python", "/srv/study", IMAGE) if it in text] == runs
    assert ("No digest covers them" in " ".join(text.split())) == (IMAGE not in runs)


@pytest.mark.parametrize("policy", [{}, {"pauseAfterSeconds": 600}])
def test_the_page_says_that_the_hub_sees_pauses(tmp_path: Path, policy: dict[str, int]) -> None:
    site = {"silo": "hospital-a", "datasets": {"named": {}}, "process": {"python": "/srv/python"}, "policy": policy}
    (tmp_path / "site.yaml").write_text(json.dumps(site))
    where = [f"--site={tmp_path / 'site.yaml'}", "--backend=process", f"--manifest={manifest(tmp_path)}"]
    text = CliRunner().invoke(agent, ["show", *where], catch_exceptions=False).output
    assert ("when this silo pauses" in " ".join(text.split())) == bool(policy)


@pytest.mark.parametrize("app", [{}, {"image": IMAGE}])
@pytest.mark.parametrize("allowed", [False, True])
def test_a_manifest_is_shown_with_the_rule_that_refuses_it(tmp_path: Path, app: dict[str, str], allowed: bool) -> None:
    silo = Silo(tmp_path)
    site = json.loads(silo.file.read_text())
    site["policy"] |= {"images": [IMAGE], "requireDigest": True}
    site["datasets"]["named"] = {"path": "/rows", "table": {"columns": ["Alter"], "allowRoundedResults": allowed}}
    silo.file.write_text(json.dumps(site))
    path = manifest(tmp_path, analysis={**ANALYSIS, "results": "Rounded"}, app=app)
    shown = " ".join(silo.command("show", f"--manifest={path}").split())
    assert ("would allow it" in shown, "can set `allowRoundedResults: true`" in shown) == (allowed, not allowed)
    assert ("the image that the hub chooses" in shown) == (allowed and not app)


def test_the_administrator_finds_a_refused_job_and_its_rule(tmp_path: Path) -> None:
    silo, request = Silo(tmp_path), request_of(client())
    silo.file.write_text(silo.file.read_text().replace('"Auto"', '"Manual"'))
    (silo.state / "approvals").mkdir()
    refused = entries.decided(request, Decision("AnalysisNotAllowed", "set allowRoundedResults"), None)
    asyncio.run(audit_record.append(RecordFolder(silo.state), [refused]))
    with pytest.raises(CliError, match="`umbel agent audit` the jobs that the policy refuses"):
        silo.command("approve", "digits")
    assert "AnalysisNotAllowed (set allowRoundedResults)" in silo.command("audit")
    assert "| set allowRoundedResults" in silo.command("show", "digits")


def test_the_page_of_an_analysis_has_one_digest(tmp_path: Path) -> None:
    path = manifest(tmp_path, analysis=ANALYSIS, app={"image": IMAGE})
    terms = JobTerms.of(resolve(parse(json.loads(path.read_text()))))
    request = request_of(client(terms=terms.text, app={"image": IMAGE, "client": terms.client}))
    page = JobSummary("", "", [], sections(JobAtSilo(request, terms, site_file(), ""))).text()
    assert re.findall("[0-9a-f]{64}", page) == [request.fingerprint]


def test_purpose_and_contact_come_from_the_manifest_as_bounded_text(tmp_path: Path) -> None:
    silo, path = Silo(tmp_path), manifest(tmp_path)
    assert "Purpose: Not stated" in silo.command("show", f"--manifest={path}")
    job = json.loads(path.read_text())
    job["metadata"]["annotations"] = {
        "umbel.dev/purpose": "Detect\nsepsis. " * 500,
        "umbel.dev/contact": "Study office",
    }
    path.write_text(json.dumps(job))
    purpose, contact = re.findall(r"\| (.*)", silo.command("show", f"--manifest={path}"))[:2]
    assert (purpose[:22], purpose[-1], len(purpose), contact) == ("Detect sepsis. Detect ", "…", 1000, "Study office")


def test_what_the_hub_says_about_a_job_changes_no_digest() -> None:
    """An agent that is upgraded begins to read these fields, and its approvals have to hold."""
    privacy = {"minCohort": 3, "minExamples": 11, "allowIndividualRelease": True}
    described = request_of(client(purpose="Detect sepsis", contact="Study office", privacy=privacy))
    assert described.fingerprint == request_of(client()).fingerprint


def test_single_updates_get_a_warning_even_if_the_hub_does_not_declare_them(tmp_path: Path) -> None:
    silo = Silo(tmp_path)
    asked(silo, privacy={"minCohort": 1, "minExamples": 11})
    for command in (["show", "digits"], ["pending"]):
        assert "WARNING: the job may publish this silo's own values" in silo.command(*command)


def test_bad_input_gets_one_message(tmp_path: Path) -> None:
    silo = Silo(tmp_path)
    with pytest.raises(CliError, match="either JOB or --manifest"):
        silo.command("show")
    others = [{"name": name, "dataset": "named"} for name in "abc"]
    with pytest.raises(CliError, match="does not include this silo, hospital-a"):
        silo.command("show", f"--manifest={manifest(tmp_path, silos=others)}")


@pytest.mark.parametrize(("metadata", "allowed"), [({}, True), ({"namespace": "default"}, False)])
def test_only_a_namespace_that_a_manifest_names_is_judged(
    tmp_path: Path, metadata: dict[str, str], allowed: bool
) -> None:
    silo = Silo(tmp_path)
    site = json.loads(silo.file.read_text())
    site["policy"]["namespaces"] = ["research"]
    site["datasets"]["named"] = {"path": str(tmp_path / "none"), "namespaces": ["research"]}
    silo.file.write_text(json.dumps(site))
    job = json.loads((path := manifest(tmp_path)).read_text())
    path.write_text(json.dumps(job | {"metadata": job["metadata"] | metadata}))
    assert ("would allow it" in " ".join(silo.command("show", f"--manifest={path}").split())) == allowed
    with pytest.raises(CliError) as refusal:  # at the latest, for a question that nobody answers
        silo.command("try", str(path))
    assert ("does not allow jobs from this namespace" not in str(refusal.value)) == allowed
