"""Four published results, tried again in simulations. Each study returns numbers by the name of a setting.

``rounds``: the number of rounds. A small one shows less, but is enough for a test.
"""

import shutil
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from statistics import NormalDist, fmean
from typing import Any

import numpy as np
import yaml

import umbel
from umbel.client.environment.job_modules import imports_from

HERE = Path(__file__).parent
SYNTHETIC = HERE.parents[1] / "examples" / "synthetic"
SECONDS = 60.0  # training time on the median device
Results = dict[str, float]


def simulate(
    folder: Path, module: str, seed: int, config: Mapping[str, Any], settings: Mapping[str, Any], **spec: Any
) -> tuple[dict[str, float], Mapping[str, Any]]:
    """Simulate the client ``app`` of a module. Returns the mean metrics of the evaluations in the last quarter of the
    rounds, by default only the final one, and the model.

    ``config``: the client's settings. ``settings``: fields of simulation.yaml. ``spec``: fields of the job.
    """
    with tempfile.TemporaryDirectory() as made:
        for file in folder.glob("*.py"):
            shutil.copy(file, made)
        body = {
            "app": {"client": f"{module}:app", "config": dict(config)},
            "seed": seed,
            # Nobody's data is at risk here, and a round may have a single update.
            "privacy": {"minCohort": 1, "minExamples": 1, "allowSmallCohort": True},
            "evaluation": {"everyRounds": spec["rounds"]["total"]},
            "metrics": [{"name": "accuracy", "min": 0, "max": 1}],
            "silos": [{"name": f"silo-{n}", "dataset": f"synthetic-{n}"} for n in range(1, settings["cohort"] + 1)],
            "activeDeadlineSeconds": 10**7,
            **spec,
        }
        job = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "study"}, "spec": body}
        path = Path(made, "job.yaml")
        path.write_text(yaml.safe_dump(job))
        run = umbel.simulate(path, out=Path(made, "run"), quiet=True, dataset="synthetic-{client}", **settings)
        if run.outcome != "Complete":
            raise RuntimeError(run.reason)
        late = [row for row in run.history if "loss" in row and row["round"] > 0.75 * spec["rounds"]["total"]]
        return {name: fmean(row[name] for row in late) for name in ("loss", "accuracy")}, run.model


def stragglers(seed: int, rounds: int = 100, shares: tuple[float, ...] = (0.0, 0.5, 0.9)) -> Results:
    """Li et al. 2020 (FedProx): if many clients are too slow, it is better to keep their partial work than to drop
    them. A proximal term helps further.

    Synthetic(1, 1), 30 clients of up to 6,000 rows, 10 a round, 20 epochs. The deadline is set so that 0, 50 or 90 % of
    the devices do not finish in time. The numbers are training losses. They jump with the cohort, so each is the mean
    over the last quarter of the rounds.
    """
    ways: Mapping[str, tuple[Mapping[str, Any], str]] = {
        "dropped": ({"name": "FedAvg"}, "Refuse"),
        "kept": ({"name": "FedAvg"}, "AsIs"),
        "kept, μ = 1": ({"name": "FedProx", "parameters": {"mu": 1}}, "AsIs"),
    }
    found = {}
    for share in shares:
        in_time = SECONDS * np.exp(NormalDist().inv_cdf(1 - share)) if share else 10**5
        for way, (strategy, partial) in ways.items():
            device = {"seconds": SECONDS, "spread": 1.0}
            told, _ = simulate(
                HERE,
                "unbalanced",
                seed,
                {"epochs": 20},
                {"population": 30, "cohort": 10, "evaluators": 30, "device": device},
                evaluation={"everyRounds": 1},
                strategy=dict(strategy),
                rounds={
                    "total": rounds,
                    "quorum": 1,
                    "timeoutSeconds": int(in_time) + 1,
                    "graceSeconds": 1,
                    "partialUpdates": partial,
                    "overSelection": 1,
                    "maxConsecutiveAbandoned": 1000,
                },
            )
            found[f"{share:.0%} slow, {way}"] = told["loss"]
    return found


def fairness(seed: int, rounds: int = 400) -> Results:
    """Li et al. 2020 (q-FFL): a larger q lowers the loss of the clients for which the model is worst, and may cost the
    others something.

    Synthetic(1, 1), 100 clients, 10 a round. The numbers are losses on held-out data of all clients.
    """
    with imports_from(str(SYNTHETIC)):
        sys.path.insert(0, str(SYNTHETIC))
        from data import Synthetic  # type: ignore[import-not-found]
    inputs, labels = Synthetic(seed, 1, 1, 0).held_out(list(range(1, 101)))
    found = {}
    for q in (0.0, 1.0, 3.0):
        _, model = simulate(
            SYNTHETIC,
            "client",
            seed,
            {"alpha": 1, "beta": 1, "common": 0, "epochs": 1, "batchSize": 10, "learningRate": 0.3},
            {"population": 100, "cohort": 10, "evaluators": 10},
            strategy={"name": "q-FedAvg", "parameters": {"q": q, "clientLearningRate": 0.3}},
            rounds={"total": rounds, "quorum": 1},
        )
        scores = inputs @ model["weight"] + model["bias"]
        scores -= scores.max(axis=2, keepdims=True)
        right = np.take_along_axis(scores, labels[..., None], axis=2)[..., 0]
        losses = np.sort((np.log(np.exp(scores).sum(axis=2)) - right).mean(axis=1))
        found[f"q = {q:g}, mean"] = float(losses.mean())
        found[f"q = {q:g}, worst tenth"] = float(losses[-10:].mean())
    return found


def sparse_gradients(seed: int, rounds: int = 100) -> Results:
    """Reddi et al. 2021 (FedOpt): where most gradients are sparse, adaptive strategies are better than FedAvg.

    Texts with rare words, 500 clients, 20 a round, a server momentum of 0.9 as in the paper, and a server rate of 0.1
    for the adaptive strategies. The numbers are accuracies.
    """
    found = {}
    adaptive = {name: {"serverLearningRate": 0.1} for name in ("FedAdagrad", "FedAdam", "FedYogi")}
    for name, parameters in {"FedAvg": {}, "FedAvgM": {"momentum": 0.9}, **adaptive}.items():
        told, _ = simulate(
            HERE,
            "words",
            seed,
            {"rate": 1},
            {"population": 500, "cohort": 20, "evaluators": 200},
            strategy={"name": name, "parameters": parameters},
            rounds={"total": rounds},
        )
        found[name] = told["accuracy"]
    return found


def private_heads(seed: int, rounds: int = 100) -> Results:
    """Arivazhagan et al. 2019 (FedPer): if each client has a few labels only, a head of its own is better.

    Digits, 40 clients with two labels each, 10 a round. The numbers are the clients' accuracies on their own held-out
    images.
    """
    found = {}
    for name, private in (("one model", []), ("private heads", ["head.*"])):
        told, _ = simulate(
            HERE,
            "two_digits",
            seed,
            {"rate": 0.1},
            {"population": 40, "cohort": 10, "evaluators": 40},
            model={"localParameters": private},
            rounds={"total": rounds},
        )
        found[name] = told["accuracy"]
    return found


STUDIES = {study.__name__: study for study in (stragglers, fairness, sparse_gradients, private_heads)}
