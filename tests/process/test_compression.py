"""Updates that are encoded on the network, over both transports."""

import shutil
from pathlib import Path

import pytest
import yaml

import umbel
from umbel.report import records
from umbel.runner.directory import RunDirectory

pytestmark = pytest.mark.process
EXAMPLE = Path(__file__).resolve().parents[2] / "examples" / "digits"
INT8 = (2048 + 2 * 4) + (320 + 4) + (32 + 10) * 4  # two matrices with their scales, and the exact biases


@pytest.mark.parametrize(
    ("updates", "model", "transport", "part"),
    [
        ("Auto", "BFloat16", "http", 9640 / INT8),
        ("BFloat16", "Int8", "grpc", 2),
        ("TopK", "None", "grpc", 15.96),
        ("Int4", "Int4", "http", 7.52),
    ],
)
def test_encoded_updates_give_the_model_that_a_simulation_gives(
    tmp_path: Path, updates: str, model: str, transport: str, part: float
) -> None:
    for module in EXAMPLE.glob("*.py"):
        shutil.copy(module, tmp_path)
    job = yaml.safe_load((EXAMPLE / "job.yaml").read_text())
    silos = job["spec"]["silos"][:3]
    compression = {"updates": updates, "model": model}
    job["spec"] |= {"silos": silos, "compression": compression, "server": {"transports": [transport]}}
    job["spec"]["rounds"]["total"] = 2
    job["spec"].setdefault("privacy", {})["allowIndividualRelease"] = updates == "TopK"
    (tmp_path / "job.yaml").write_text(yaml.safe_dump(job))
    real = umbel.run(tmp_path / "job.yaml", out=tmp_path / "real", quiet=True)
    virtual = umbel.simulate(tmp_path / "job.yaml", out=tmp_path / "virtual", quiet=True)
    assert (real.outcome, virtual.outcome) == ("Complete", "Complete")
    assert (real.path / "model.safetensors").read_bytes() == (virtual.path / "model.safetensors").read_bytes()
    for run in (real, virtual):
        for row in run.history:
            encoded = row["full"] * 9640 / part
            if updates == "Auto":  # what zstd saves depends on the values; a simulation need not count it
                assert 0.5 * encoded <= row["bytesUp"] <= (0.95 if run is real else 1.01) * encoded
            else:
                assert row["bytesUp"] == pytest.approx(encoded, rel=0.01)
    told = [records.read(RunDirectory.open(run.path).history) for run in (real, virtual)]
    for one, other in zip(*told, strict=True):
        assert (one.bytes_saved > 0) == (one.counts["full"] > 0)
        assert one.bytes_up + one.bytes_saved == other.bytes_up + other.bytes_saved == one.counts["full"] * 9640
        assert one.update_error == pytest.approx(other.update_error, rel=0.01)
    assert (told[0][-1].update_error > 0) == (updates not in ("TopK", "Int4"))
    received = {"Int8": 0.27, "BFloat16": 0.51, "None": 1.01, "Int4": 0.58}[model] * 9640 * 3
    assert 0 < real.history[0]["bytesDown"] <= 2 * received  # the initial model, and the next one for its evaluation
    if model == "Int4":
        assert real.history[1]["bytesDown"] == virtual.history[1]["bytesDown"] == pytest.approx(encoded, rel=0.01)
