"""A torch script gives the reference's result, with two epochs, momentum and a tensor that one silo does not use."""

import shutil
from pathlib import Path

import numpy as np
import pytest
import yaml
from reference import problem
from reference.cases import PARAMETERS, Case
from reference.comparing import HERE, assert_model, job_file
from reference.numpy_federation import Answer, Federation, Round
from safetensors.numpy import load_file

import umbel

pytestmark = pytest.mark.frameworks

EPOCHS = 2
PLAIN_SGD = ("SCAFFOLD", "APFL")  # as in their papers


class TwinCase(Case):
    mixed = True

    @property
    def momentum(self) -> float:
        return 0.0 if self.algorithm in PLAIN_SGD else 0.5


class Twin(Federation):
    """The reference with the local training of twin.py."""

    def __init__(self, case, rounds):
        self.velocities = {}  # which only DiLoCo keeps
        super().__init__(case, rounds)

    def steps_of(self, name):
        return EPOCHS * problem.STEPS[name]

    def descend(self, name, start, steps, correction=0.0, mu=0.0, anchor=0.0):
        weights, velocity = start, self.velocities.get(name, 0.0)
        for step in range(steps):
            gradient = problem.gradient(name, weights, 0.0)
            if name == problem.WITHOUT_Z:
                problem.tensors(gradient, mixed=True)["z"][:] = 0.0
            if step % problem.STEPS[name] == 0 and self.name != "DiLoCo":  # each epoch makes a new optimizer
                velocity = 0.0
            velocity = self.case.momentum * velocity + gradient + correction + mu * (weights - anchor)
            weights = self.stored(weights - problem.RATE * velocity)
        self.velocities[name] = velocity
        return self.stored(weights - start), weights - start


@pytest.mark.parametrize("algorithm", [name for name in PARAMETERS if name != "FedAsync"])
def test_the_torch_adapter_gives_the_result_of_the_reference(algorithm: str, tmp_path: Path) -> None:
    case = TwinCase(algorithm, dtype="float64")
    job, manifest = job_file(case, tmp_path), case.manifest()
    manifest["spec"]["app"] = {"client": "twin:app", "config": {"epochs": EPOCHS, "momentum": case.momentum}}
    job.write_text(yaml.safe_dump(manifest))
    shutil.copy(HERE / "twin.py", job.parent)
    run = umbel.simulate(job, out=tmp_path / "out", quiet=True, clientState={"write": list(problem.SILOS)})

    rounds = [Round([Answer(name, version) for name in problem.SILOS]) for version in range(case.total)]
    wanted = Twin(case, rounds)
    last = wanted.models[-1]
    assert np.abs(last.weights - problem.start()).max() > 1e-3
    assert_model(run.model, last.weights)
    for name in problem.SILOS:
        found = load_file(run.path / "silos" / name / "state/model.safetensors")
        assert_model(found, wanted.personal(name, last.weights, last)[0])
