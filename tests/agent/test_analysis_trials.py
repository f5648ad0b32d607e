"""`umbel agent try` with an analysis, as a plain process. The journeys try one on the other backends."""

import html
from pathlib import Path

import numpy as np
import pytest
from agent.silos_with_agents import IMAGE
from agent.trying_silo import SILO, Silo
from needs import linux_only

from umbel.cli.main import run

pytestmark = [pytest.mark.process, linux_only]


@pytest.fixture
def silo(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Silo:
    monkeypatch.chdir(tmp_path)
    silo = Silo(tmp_path)
    silo.site["datasets"][SILO]["table"] = {"columns": ["x", "z"], "allowRoundedResults": True}
    return silo


def test_the_report_has_this_silos_rows_as_the_site_file_reads_them(silo: Silo) -> None:
    x, noise = np.random.default_rng(0).normal(size=(2, 200))
    z = 3 * x + noise
    rows = np.column_stack([np.arange(200) // 2, x, z])
    np.savetxt(silo.data / "rows.csv", rows, "%.4f", ",", header="patient,dose,z", comments="")
    silo.site["datasets"][SILO]["table"] |= {"localNames": {"x": "dose"}, "person": "patient"}
    lines = silo.ask("try", silo.write("analysis", "secure"), "--yes", f"--image={IMAGE}").splitlines()

    assert lines[-1] == "passed: the analysis runs on south"
    (slope,) = (line.split()[1] for line in lines if line.startswith("x "))
    assert float(slope) == pytest.approx(np.polyfit(x, z, 1)[0], abs=0.02)
    report = silo.folder / "study-alone.html"
    for text in (
        "200 rows of 100 persons",
        slope,
        "eyes only",
        "Step 1: A model's log-likelihood",
        "has secure aggregation",
    ):
        assert text in html.unescape(report.read_text())
    assert report.stat().st_mode & 0o077 == 0
    assert "started an analysis, alone" in silo.ask("audit")
    assert not silo.leftovers()


def test_all_that_does_not_fit_is_named(silo: Silo, capsys: pytest.CaptureFixture[str]) -> None:
    (silo.data / "rows.csv").write_text("x,other\n1,2\n<5,3\n")
    assert run(["agent", "try", str(silo.write("analysis")), "--yes", *silo.options()]) == 1
    faults = capsys.readouterr().err
    assert "there is no column 'z'" in faults
    assert "row 3, column x: '<5' is not a number" in faults
    assert not list(silo.folder.glob("*.html"))


def test_a_silo_with_too_few_rows_still_learns_what_it_would_send(silo: Silo) -> None:
    (silo.data / "rows.csv").write_text("x,z\n1,2\n5,3\n")
    (silo.data / "2021").mkdir()
    output = silo.ask("try", silo.write("analysis"), "--yes", "--out=small.html")
    assert "these files were not read: 2021/\n" in output
    assert output.endswith("without a result for step 1\n")
    for text in ("log-likelihood", "no secure aggregation"):
        assert text in (silo.folder / "small.html").read_text()


@pytest.mark.parametrize(
    ("code", "option", "fault"),
    [
        ("analysis", "--train", "an analysis trains nothing"),
        ("analysis", "--out=absent/report.html", "cannot be written there"),
        ("client", "--out=report.html", "only the trial of an analysis"),
        ("client", "--image=other", "only to an analysis"),
    ],
)
def test_an_option_that_cannot_work_is_refused_first(silo: Silo, code: str, option: str, fault: str) -> None:
    assert fault in silo.ask("try", silo.write(code), option, fails=True)
    assert not silo.state.exists()


def test_the_site_file_has_to_allow_it(silo: Silo) -> None:
    silo.site["datasets"][SILO]["table"]["allowRoundedResults"] = False
    assert "allowRoundedResults" in silo.ask("try", silo.write("analysis"), "--yes", fails=True)


def test_a_container_needs_the_hubs_image(silo: Silo) -> None:
    silo.site["process"] = {"container": {"program": "podman"}}
    assert "set --image" in silo.ask("try", silo.write("analysis"), fails=True)
