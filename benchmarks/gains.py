"""What spec.results.compareWith adds to a round of five real silos, as a ratio within one run.

    python benchmarks/gains.py [--rounds N] [--repeats N] [--seconds S]

Each silo waits for S seconds in place of training, and reports the loss and an AUC. With 0, a round is only overhead.
"""

import argparse
import json
import statistics
import tempfile
from pathlib import Path

import umbel
from umbel.report import records
from umbel.runner.directory import RunDirectory

CLIENT = """
import time, numpy as np, umbel
class Waiting(umbel.Client):
    def initial(self, ctx): return {"weights": np.zeros(1000, np.float32)}
    def num_examples(self, ctx): return 1000
    def fit(self, model, ctx):
        time.sleep(0 if "alone" in ctx.state_dir.parts else ctx.config["seconds"])
        return umbel.Update({"weights": model["weights"] + 1})
    def evaluate(self, model, ctx):
        auc = umbel.metrics.auc(np.arange(1000) % 2, np.random.rand(1000))
        return umbel.Evaluation(1000, {"loss": 1 / (1 + ctx.round), "auc": auc})
app = Waiting()
"""


def time_rounds(rounds: int, seconds: float, *, masks: bool, compares: bool) -> list[float]:
    spec = {
        "app": {"client": "waiting:app", "config": {"seconds": seconds}},
        "rounds": {"total": rounds},
        "evaluation": {"initial": True},
        "metrics": [{"name": "auc", "better": "Higher"}],
        "privacy": {"secureAggregation": "Quorum"} if masks else {},
        "results": {"compareWith": ["Alone", "Initial"]} if compares else {},
        "silos": [{"name": name, "dataset": name} for name in "abcde"],
    }
    manifest = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "gains"}, "spec": spec}
    with tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder:
        Path(folder, "waiting.py").write_text(CLIENT)
        Path(folder, "job.yaml").write_text(json.dumps(manifest))
        run = umbel.run(folder, out=Path(folder, "run"), quiet=True)
        assert [gain["silos"] for gain in run.gains] == [5] * 4 * compares, run.gains
        return [sum(record.seconds.values()) for record in records.read(RunDirectory.open(run.path).history)[1:]]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--repeats", type=int, default=2)
    parser.add_argument("--seconds", type=float, default=1)
    options = parser.parse_args()
    for masks in (False, True):
        times: dict[bool, list[float]] = {False: [], True: []}
        for compares in (False, True) * options.repeats:
            times[compares] += time_rounds(options.rounds, options.seconds, masks=masks, compares=compares)
        without, with_ = map(statistics.median, times.values())
        print(f"{'masked' if masks else 'plain'}: {with_:.4f} s against {without:.4f} s, {with_ / without:.3f} times")


if __name__ == "__main__":
    main()
