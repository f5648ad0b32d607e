"""A whole run in which silos fail in different ways: the console, the server's rows and the report name each one."""

import json
from pathlib import Path

import pytest

import umbel
from umbel.runner import final_rows

pytestmark = pytest.mark.process

CLIENT = """\
import os, signal, numpy as np, umbel

class App(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1)}

    def num_examples(self, ctx):
        return {}["patient-4711"] if ctx.silo == "silo-4" else 100

    def fit(self, parameters, ctx):
        if ctx.silo == "silo-5":
            open("patient-4711")
        if ctx.silo == "silo-6" and ctx.round == 2:
            os.kill(os.getpid(), signal.SIGKILL)  # as the kernel does when memory runs out
        return umbel.Update({"w": parameters["w"] + 1})

app = App()
"""
REPORT_ROW = "<td>silo-5</td><td>Ended</td><td>None</td><td>Code</td><td>FileNotFoundError in client.py, line 12</td>"


def test_a_complete_run_names_the_silos_that_failed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """No silo has an `evaluate`, which is not a failure."""
    monkeypatch.setattr(final_rows, "failure_of", lambda *_: None)  # so each reason has to reach the server
    (tmp_path / "client.py").write_text(CLIENT)
    silos = [{"name": f"silo-{n}", "dataset": "d"} for n in range(1, 7)]
    spec = {"app": {"client": "client:app"}, "silos": silos, "rounds": {"total": 3, "quorum": 3}}
    spec |= {"server": {"transports": ["http"]}, "preflight": False}
    manifest = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "j"}, "spec": spec}
    (tmp_path / "job.yaml").write_text(json.dumps(manifest))
    run = umbel.run(tmp_path / "job.yaml", out=tmp_path / "run", quiet=True)
    assert run.outcome == "Complete"
    stored = (run.path / "server/state/silos.json").read_text()
    assert [tuple(row.values())[2:] for row in json.loads(stored)["silos"]] == [
        *[("All",)] * 3,
        ("Code", "KeyError in client.py, line 8", "None"),
        ("Code", "FileNotFoundError in client.py, line 12", "None"),
        ("Memory", "Some"),
    ]
    said, page = capsys.readouterr().err, (run.path / "report.html").read_text()
    assert "warning: the job's code failed in silo-4 (KeyError in client.py, line 8), and the job ended with" in said
    assert "silo-6: the process of the client's code was killed by SIGKILL; " in said
    assert REPORT_ROW in page
    assert "<td>4 of 6 (5 invited)</td>" in page
    assert "4711" not in page + stored


DIVERGING = """\
import sys, numpy as np
from umbel import script

model = {"mean": np.zeros(1)}
for _ in script.rounds(range(2), model, examples=20):
    model["mean"] += np.loadtxt(sys.argv[1]).mean()
    script.exchange()
"""


@pytest.mark.parametrize(
    ("settings", "outcome"),
    [({}, "Failed"), ({"preflight": False}, "Failed"), ({"preflight": False, "rounds": {"quorum": 3}}, "Complete")],
    ids=["in the preflight", "in round 1", "with a quorum"],
)
def test_weights_that_became_nan_are_called_so(settings: dict[str, object], outcome: str, tmp_path: Path) -> None:
    (tmp_path / "train.py").write_text(DIVERGING)
    (tmp_path / "good.txt").write_text("1\n2\n")
    (tmp_path / "gaps.txt").write_text("1\nnan\n")
    silos = [{"name": name, "dataset": "gaps" if name == "d" else "good"} for name in "abcd"]
    app = {"script": "train.py", "args": ["{data}"], "sample": "good.txt"}
    spec = {"app": app, "silos": silos, **settings}
    manifest = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "j"}, "spec": spec}
    (tmp_path / "job.yaml").write_text(json.dumps(manifest))
    data = {name: tmp_path / f"{name}.txt" for name in ("good", "gaps")}
    run = umbel.run(tmp_path / "job.yaml", data=data, out=tmp_path / "run", quiet=True)
    assert (run.outcome, run.code) == (outcome, "UpdateNotFinite" if outcome == "Failed" else "")
    assert bool(run.model) == (outcome == "Complete")
    assert [text for text in run.warnings if text.startswith("UpdateNotFinite in d: ")]
