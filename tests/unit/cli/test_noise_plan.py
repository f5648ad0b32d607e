"""A dry run compares delta with the number of examples that a silo has."""

from pathlib import Path

import pytest

from umbel.job import parse, resolve
from umbel.runner.planning.noise_plan import noise_plan

CLIENT = '''
import umbel


class Sized(umbel.Client):
    """A mock of an adapter that trains by DP-SGD."""

    def num_examples(self, ctx):
        return 200_000 if ctx.silo == "b" else 500

    def fit(self, parameters, ctx):
        return umbel.Update(parameters)

    def check_dp_sgd(self, ctx):
        return "checked"


app = Sized()
'''
WARNING = (
    "  warning: spec.privacy.differentialPrivacy.delta: 0.0001 allows about 20 of the 200,000 examples of b to be "
    "published; use a value well below 1 divided by that count, such as 1e-7"
)


@pytest.mark.parametrize(("delta", "expected"), [(1e-4, [WARNING]), (1e-6, [])])
def test_a_delta_above_one_over_the_examples_gets_a_warning(delta: float, expected: list[str], tmp_path: Path) -> None:
    (tmp_path / "sized.py").write_text(CLIENT)
    spec = {
        "app": {"client": "sized:app"},
        "silos": [{"name": name, "dataset": "d"} for name in "abc"],
        "privacy": {"differentialPrivacy": {"unit": "Example", "epsilon": 1, "delta": delta, "clip": 1}},
    }
    manifest = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "j"}, "spec": spec}
    assert [line for line in noise_plan(resolve(parse(manifest)), tmp_path, {}) if "warning" in line] == expected
