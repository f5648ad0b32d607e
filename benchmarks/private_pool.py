"""What maxParticipations gains and costs, on the job of examples/synthetic/private-pool.yaml with 10,000 devices.

    python benchmarks/private_pool.py [--seeds N] [--clip X]

The job is simulated without noise, with noise, and with noise and the bound. It does not evaluate, so the whole budget
goes into the training. The accuracy is measured afterwards, on 2,000 devices outside the pool. The CPU time is that of
the rounds after the first, for the server and the devices together. A real device also writes its count to the disk
once for each task, which the last line measures.
"""

import argparse
import runpy
import shutil
import statistics
import tempfile
import time
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

import yaml
from safetensors.numpy import load_file

import umbel
from umbel.aggregation.member_dp import deviation
from umbel.job import parse, resolve
from umbel.privacy.noise import Noise
from umbel.privacy.participation_count import ParticipationCount, TaskId
from umbel.privacy.terms import noise_of
from umbel.simulation.simulator import Simulator

EXAMPLE = Path(__file__).resolve().parents[1] / "examples/synthetic"
POPULATION = 10_000
TEST_DEVICES = range(POPULATION + 1, POPULATION + 2001)
VARIANTS = ("no noise", "no bound", "bound 1")


class Result(NamedTuple):
    accuracy: float
    round_seconds: float


def make_manifest(variant: str, clip: float | None) -> dict[str, Any]:
    manifest: dict[str, Any] = yaml.safe_load((EXAMPLE / "private-pool.yaml").read_text())
    manifest["spec"]["evaluation"]["everyRounds"] = 0
    privacy = manifest["spec"]["privacy"]
    if clip:
        privacy["differentialPrivacy"]["clip"] = clip
    if variant == "no bound":
        del privacy["differentialPrivacy"]["maxParticipations"]
    if variant == "no noise":
        del privacy["differentialPrivacy"]
        manifest["spec"]["strategy"] = {"weighting": "Uniform"}
    return manifest


def simulate(manifest: dict[str, Any], seed: int, home: Path) -> Result:
    (home / "job/job.yaml").write_text(yaml.safe_dump(manifest))
    released_at = []
    publish = Simulator.publish

    async def publish_and_note_time(*arguments: Any) -> None:
        await publish(*arguments)
        released_at.append(time.process_time())

    with patch.object(Simulator, "publish", publish_and_note_time):
        run = umbel.simulate(home / "job", population=POPULATION, cohort=100, seed=seed, out=home / "run", quiet=True)
    model = load_file(run.path / "model.safetensors")
    shutil.rmtree(run.path)
    config = manifest["spec"]["app"]["config"]
    source = runpy.run_path(str(EXAMPLE / "data.py"))["Synthetic"](
        seed, config["alpha"], config["beta"], config["common"]
    )
    inputs, labels = source.held_out(TEST_DEVICES)
    accuracy = ((inputs @ model["weight"] + model["bias"]).argmax(axis=2) == labels).mean()
    return Result(float(accuracy), (released_at[-1] - released_at[0]) / (len(released_at) - 1))


def measure_count(state: Path, tasks: int = 50) -> float:
    """Returns the CPU seconds in which a device counts one task."""
    count = ParticipationCount(state, "job")
    began = time.process_time()
    for round_ in range(tasks):
        count.charge(TaskId(1, 1, round_, 1), tasks)
    count.close()
    return (time.process_time() - began) / tasks


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", type=int, default=9)
    parser.add_argument("--clip", type=float, help="default: the example's")
    options = parser.parse_args()
    manifests = {variant: make_manifest(variant, options.clip) for variant in VARIANTS}
    results: dict[str, list[Result]] = {variant: [] for variant in VARIANTS}
    with tempfile.TemporaryDirectory() as home:
        shutil.copytree(EXAMPLE, Path(home, "job"))
        for seed in range(options.seeds):
            for variant, manifest in manifests.items():
                results[variant].append(simulate(manifest, seed, Path(home)))
        count_seconds = measure_count(Path(home))
    for variant, manifest in manifests.items():
        terms = noise_of(resolve(parse(manifest)))
        multiplier = deviation(Noise(terms)) / terms.clip if terms else 0.0
        accuracies = [result.accuracy for result in results[variant]]
        quality = f"{statistics.mean(accuracies):.3f} ({min(accuracies):.3f} to {max(accuracies):.3f})"
        seconds = statistics.median(result.round_seconds for result in results[variant])
        print(f"{variant:9} noise multiplier {multiplier:5.2f}, accuracy {quality}, {seconds * 1000:.1f} ms a round")
    pairs = zip(results["bound 1"], results["no bound"], strict=True)
    ratio = statistics.median(bounded.round_seconds / unbounded.round_seconds for bounded, unbounded in pairs)
    print(f"CPU time of a round with the bound: {ratio:.3f} times that without")
    print(f"CPU time of a real device's count: {count_seconds * 1000:.2f} ms a task")


if __name__ == "__main__":
    main()
