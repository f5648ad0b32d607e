"""With one seed, Opacus draws other noise and other batches each time, or the step is refused."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from umbel.privacy import opacus


@pytest.mark.frameworks
def test_noise_and_batches_are_secret_or_the_step_is_refused() -> None:
    """One process for all cases, since the protection lasts as long as its process, and torch is slow to import."""
    found = json.loads(subprocess.check_output([sys.executable, Path(__file__).with_name("dp_sgd.py")]))
    for case in ("plain", "seeded generator", "per layer", "ghost", "own hook"):
        assert_secret(*found[case])
    assert [*found["own loader"], found["no sampling"]] == ["OpacusBatchNotPoisson"] * 3
    assert found["own noise"] == ["OpacusNoiseNotSecret"] * 2
    assert found["no noise"] == []
    assert found["others"][0] == found["others"][1], "the rest of torch follows the seed"
    assert found["simulated"] == [[opacus.SIMULATED], []]


def assert_secret(one: dict[str, Any], other: dict[str, Any]) -> None:
    assert abs(np.corrcoef(one["noise"], other["noise"])[0, 1]) < 0.05
    assert np.std(one["noise"]) == pytest.approx(2.0 * 3.0 / 100, rel=0.04), "multiplier × clip ÷ batch size"
    assert one["rows"] != other["rows"]
    assert 45 < len(one["rows"]) < 160
    assert one["told"] == other["told"] == []


def test_an_opacus_that_is_built_otherwise_gets_a_warning(tmp_path: Path) -> None:
    """An empty module stands in for a future version."""
    (tmp_path / "opacus.py").touch()
    code = "from umbel.privacy.opacus import protect; protect(print, Exception); import opacus"
    ended = subprocess.run([sys.executable, "-c", code], cwd=tmp_path, capture_output=True, text=True, check=True)
    assert ended.stdout == ended.stderr == f"{opacus.UNKNOWN_VERSION}\n"


def test_the_engine_of_such_an_opacus_is_refused(tmp_path: Path) -> None:
    (tmp_path / "opacus.py").write_text("class PrivacyEngine: ...")
    code = (
        "from umbel.privacy.opacus import protect; protect(len, lambda code: SystemExit(code.name));"
        "from opacus import PrivacyEngine; print('imported'); PrivacyEngine(accountant='rdp')"
    )
    ended = subprocess.run([sys.executable, "-c", code], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (ended.stdout, ended.stderr.splitlines()[-1]) == ("imported\n", "OpacusNoiseNotSecret")


STAND_IN = """
class DPOptimizer:
    def attach_step_hook(self, hook):
        self.step = lambda: hook(self)
"""
ONE_STEP = """
from umbel.privacy.opacus import protect
protect(len, lambda code: SystemExit(code.name))
from opacus.optimizers import optimizer
stepping = optimizer.DPOptimizer()
stepping.noise_multiplier, stepping.rank = {multiplier}, {rank}
stepping.attach_step_hook(lambda _: print("accounted"))
stepping.step()
"""


@pytest.mark.parametrize(
    ("multiplier", "rank", "expected"),
    [(1.0, 0, "OpacusNoiseNotSecret"), (1.0, 1, "OpacusBatchNotPoisson"), (0.0, 0, "accounted")],
)
def test_a_step_without_secret_numbers_is_refused_if_it_claims_privacy(
    tmp_path: Path, multiplier: float, rank: int, expected: str
) -> None:
    """A stand-in for Opacus draws neither noise nor a batch, so that this test needs no torch."""
    (package := tmp_path / "opacus/optimizers").mkdir(parents=True)
    (package / "optimizer.py").write_text(STAND_IN)
    (package.parent / "__init__.py").write_text("import opacus.optimizers.optimizer")
    code = ONE_STEP.format(multiplier=multiplier, rank=rank)
    ended = subprocess.run([sys.executable, "-c", code], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (ended.stdout + ended.stderr).strip() == expected
