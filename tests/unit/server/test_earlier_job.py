"""What the server of a continued job takes over. tests/reference checks its model and the silos' state."""

import hashlib
from pathlib import Path

import numpy as np
import pytest

import umbel
from umbel.job import resolve
from umbel.manifest.changes import state_settings
from umbel.rounds.early_stopping import EarlyStopping
from umbel.rounds.saved_state import SavedState
from umbel.server.released_rounds import ReleasedRounds
from umbel.server.storage import earlier_job
from umbel.server.storage.checkpoint_store import CheckpointStore
from umbel.tensors.layout import Layout


def test_early_stopping_begins_anew_since_it_may_watch_another_metric(tmp_path: Path) -> None:
    layout = Layout.of({"w": np.zeros(1)}, ())
    earlier, own = (CheckpointStore(tmp_path / name / "checkpoints", name, 1) for name in ("earlier", "own"))
    saved = SavedState(committed=3, stopping=EarlyStopping(low=32.0, high=38.0, first=38.0, best=32.0, confirmed=1))
    earlier.save(3, layout.empty(), layout, {}, {"engine": saved.to_json()})
    earlier_job.take_over(umbel.Job("client:app").manifest, layout, earlier.load(), tmp_path / "earlier", own)
    assert SavedState.from_json(own.load().state["engine"]) == SavedState(committed=3, inherited=3)


@pytest.mark.parametrize("content", [b"best", b"damaged", None])
def test_only_an_intact_best_model_is_taken_over(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], content: bytes | None
) -> None:
    layout, file = Layout.of({"w": np.zeros(1)}, ()), tmp_path / "earlier/best/model-000002.safetensors"
    earlier, own = (CheckpointStore(tmp_path / name / "checkpoints", name, 1) for name in ("earlier", "own"))
    best = {"path": f"/state/best/{file.name}", "digest": f"sha256:{hashlib.sha256(b'best').hexdigest()}"}
    state = {"engine": SavedState(committed=3).to_json(), "board": ReleasedRounds(best=best).to_json()}
    earlier.save(3, layout.empty(), layout, {}, state)
    file.parent.mkdir()
    if content:
        file.write_bytes(content)
    earlier_job.take_over(umbel.Job("client:app").manifest, layout, earlier.load(), tmp_path / "earlier", own)
    assert own.load().state["board"]["best"] == (best if content == b"best" else {})
    assert ("the best model is corrupt" in capsys.readouterr().err) == (content != b"best")


def test_a_script_continues_from_before_its_closing_round(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    job = resolve(umbel.Job(script="train.py").manifest)
    layout = Layout.of({"w": np.zeros(1)}, ())
    earlier, own = (CheckpointStore(tmp_path / name / "checkpoints", name, 1) for name in ("earlier", "own"))
    for saved in (SavedState(committed=3, closing_asked=True), SavedState(4, closing_asked=True, closing_round=4)):
        earlier.save(
            saved.committed, layout.empty(), layout, {}, {"engine": saved.to_json(), "settings": state_settings(job)}
        )
    (tmp_path / "earlier/history.jsonl").write_text('{"round":3}\n{"round":4,"closing":"Changed"}\n')
    monkeypatch.setenv("UMBEL_EARLIER_STATE", str(tmp_path / "earlier"))
    monkeypatch.setenv("UMBEL_EARLIER_JOB", "earlier")
    earlier_job.take_over(job, layout, *earlier_job.last_checkpoint(job), own)
    assert SavedState.from_json(own.load().state["engine"]) == SavedState(committed=3, inherited=3)
    assert (tmp_path / "own/history.jsonl").read_text() == '{"round":3}\n'
