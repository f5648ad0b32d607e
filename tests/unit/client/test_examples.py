"""The examples: what federating a script takes, what silos have, and that each manifest and client load."""

import importlib.util
import shlex
import tomllib
from pathlib import Path

import numpy as np
import pytest

from umbel.job import load, resolve

EXAMPLES = Path(__file__).parents[3] / "examples"
JOBS = sorted(EXAMPLES.rglob("job.yaml"))


@pytest.mark.parametrize("job", JOBS, ids=lambda path: str(path.parent.relative_to(EXAMPLES)))
def test_every_manifest_resolves(job):
    spec = resolve(load(job)).spec
    code = spec.app.script or f"{spec.app.client.partition(':')[0]}.py"
    assert spec.analysis is not None or (job.parent / code).exists()


def test_every_folder_with_a_client_has_a_manifest():
    assert {path.parent for path in EXAMPLES.rglob("client.py")} <= {path.parent for path in JOBS}


def module_of(path: Path):
    spec = importlib.util.spec_from_file_location(f"example_{path.parent.name}", path)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def test_the_digits_are_dealt_once_and_unequally():
    data = module_of(EXAMPLES / "digits" / "data.py")
    _, labels = data.load()
    parts = data.deal(labels, 10)
    assert sorted(np.concatenate(parts).tolist()) == list(range(1797))
    assert [part.tolist() for part in data.deal(labels, 10)] == [part.tolist() for part in parts]
    assert min(map(len, parts)) >= 20
    shares = np.array([np.bincount(labels[part], minlength=10) / len(part) for part in parts])
    assert shares.max(axis=1).mean() > 0.2  # equal parts would have 0.1 of each digit


def test_training_and_held_out_digits_are_apart():
    data = module_of(EXAMPLES / "digits" / "data.py")
    counts = [[len(labels) for labels in data.part(f"digits-{k}-of-3")[1::2]] for k in (1, 2, 3)]
    assert sum(map(sum, counts)) == 1797
    assert all(held > 0 for _, held in counts)


@pytest.mark.parametrize("name", ["digits", "digits-1", "mnist-1-of-3"])
def test_a_data_set_by_another_name_is_refused(name):
    with pytest.raises(ValueError, match="is not digits-<k>-of-<n>"):
        module_of(EXAMPLES / "digits" / "data.py").part(name)


def test_the_torch_image_is_made_as_the_one_that_the_tests_build():
    """torch is too large to be installed into an image by every test run: the rest of its Containerfile is what the
    digits' image is built from, and what it installs is the extra that the tests train it with."""
    built, unbuilt = (instructions(EXAMPLES / name / "Containerfile") for name in ("digits", "mnist-torch"))
    differing = [number for number, pair in enumerate(zip(built, unbuilt, strict=True)) if pair[0] != pair[1]]
    assert [unbuilt[number].split()[:3] for number in differing] == [["RUN", "/opt/umbel/bin/pip", "install"]]
    (install,) = (unbuilt[number] for number in differing)
    extras = tomllib.loads((EXAMPLES.parent / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    assert shlex.split(install)[4:] == extras["torch"]


def instructions(containerfile):
    lines = map(str.strip, containerfile.read_text().splitlines())
    return [line for line in lines if line and not line.startswith("#")]
