"""With default settings, a script gives the right result on a hub, or its status says why it has failed.

The scripts in code/ordinary follow none of the manual's advice, and each has the smallest valid manifest. All make one
gradient step on their whole data in each epoch, so averaging them equals gradient descent on the pooled rows.
"""

import contextlib
import sys
from collections.abc import Iterable, Iterator

import numpy as np
import pytest

from umbel.common.contracts import failure_codes

from . import datasets
from .backend import CODE
from .hub_with_agents import HubWithAgents, hub_without_silos
from .table import IMAGE, POLICY

pytestmark = [pytest.mark.api, pytest.mark.process]

SILOS = ("east", "north", "south")
ROWS = [datasets.rows_of(number) for number in range(len(SILOS))]


def pooled(first_row: int) -> tuple[np.ndarray, np.ndarray]:
    rows = np.concatenate([own[first_row::2] for own in ROWS])
    return np.column_stack([rows[:, 0], np.ones(len(rows))]), rows[:, 1] > 1


X, Y = pooled(0)
X_TEST, Y_TEST = pooled(1)


def descend(rates: Iterable[float], momentum: float = 0.0) -> list[np.ndarray]:
    """Returns the weights after each step of a logistic regression on the pooled training rows."""
    path, velocity = [np.zeros(2)], np.zeros(2)
    for rate in rates:
        risks = (1 + np.tanh(X @ path[-1] / 2)) / 2
        velocity = momentum * velocity + ((risks - Y)[:, None] * X).mean(axis=0)
        path.append(path[-1] - rate * velocity)
    return path[1:]


def held_out_loss(weights: np.ndarray) -> float:
    return float(np.log1p(np.exp(np.where(Y_TEST, -1, 1) * (X_TEST @ weights))).mean())


@pytest.fixture(scope="module")
def federation(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HubWithAgents]:
    backend = {"process": {"python": sys.executable, "appPath": [str(CODE)]}}
    policy = {**POLICY, "scripts": [f"ordinary/{script.name} {{data}}" for script in CODE.glob("ordinary/*.py")]}
    with hub_without_silos(tmp_path_factory) as hub, contextlib.ExitStack() as stack:
        hub.silos = SILOS
        for silo in SILOS:
            stack.enter_context(hub.agent(silo, backend, policy))
        hub.await_silos()
        yield hub


@pytest.fixture
def hub(federation: HubWithAgents) -> Iterator[HubWithAgents]:
    datasets.write(federation.data, SILOS)
    yield federation
    print(federation.story())  # pytest shows it if the test has failed
    federation.delete_jobs()


def submit(hub: HubWithAgents, script: str, *metrics: str) -> None:
    spec = {
        "app": {"image": IMAGE, "script": f"ordinary/{script}.py", "args": ["{data}"], "sample": "sample"},
        "silos": [{"name": silo, "dataset": silo} for silo in SILOS],
        **({"metrics": [{"name": name} for name in metrics]} if metrics else {}),
    }
    head = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob"}
    hub.apply({**head, "metadata": {"name": script.replace("_", "-")}, "spec": spec})


def check_complete(hub: HubWithAgents, weights: np.ndarray, **metrics: float) -> list[str]:
    """Checks the job's model and its last published metrics. Returns its warnings."""
    ending = hub.ending()
    assert ending.outcome == "Complete"
    assert ending.result["w"] == pytest.approx(weights, abs=1e-6)
    last = [entry for entry in hub.job()["status"]["history"] if entry["outcome"] == "Committed"][-1]
    published = {metric["name"]: metric["value"] for metric in last["metrics"] if metric["phase"] == "evaluate"}
    assert published == pytest.approx(metrics, rel=5e-3)  # three digits
    return ending.warnings


def check_failed(hub: HubWithAgents, name: str) -> int:
    """Checks that `umbel status` has the code with its cause and remedy. Returns the number of committed rounds."""
    assert hub.ending()[:2] == ("Failed", name)
    shown = " ".join(hub.as_author("status", hub.name).split())
    code = failure_codes.CODES[name]
    assert [part for part in (name, code.text, code.remedy) if part not in shown] == []
    return int(hub.job()["status"]["round"]["number"])


def test_a_plain_recall_is_refused(hub: HubWithAgents) -> None:
    submit(hub, "recall", "recall")
    assert check_failed(hub, "MetricNotPooled") == 0


def test_a_plain_accuracy_is_that_of_all_held_out_rows(hub: HubWithAgents) -> None:
    submit(hub, "accuracy", "accuracy")
    weights = descend([1, 1, 1])[-1]
    assert check_complete(hub, weights, accuracy=np.mean((X_TEST @ weights > 0) == Y_TEST)) == []


def test_restored_best_weights_are_the_model(hub: HubWithAgents) -> None:
    submit(hub, "best_weights")
    path = descend(3**epoch for epoch in range(5))
    best = min(path, key=held_out_loss)
    assert best is not path[-1]
    assert check_complete(hub, best, loss=held_out_loss(best)) == []


def test_all_80_epochs_are_trained(hub: HubWithAgents) -> None:
    submit(hub, "many_epochs")
    weights = descend([0.1] * 80)[-1]
    assert check_complete(hub, weights, loss=held_out_loss(weights)) == []
    assert hub.job()["status"]["round"]["progress"] == "80/80"


@pytest.mark.frameworks
def test_a_scaler_from_a_silos_own_rows_is_refused(hub: HubWithAgents) -> None:
    submit(hub, "scaler")
    assert check_failed(hub, "ConstantReplaced") == 0


@pytest.mark.frameworks
def test_a_schedule_survives_a_killed_client(hub: HubWithAgents) -> None:
    with datasets.hold(hub.data / "south", "2"):
        submit(hub, "schedule")
        hub.until(lambda: hub.job().get("status", {}).get("round", {}).get("progress") == "2/4", "the third epoch")
        hub.kill_client("south")
    weights = descend([1, 0.5, 0.25, 0.125], momentum=0.9)[-1]
    check_complete(hub, weights, loss=held_out_loss(weights))


def test_saved_files_stay_in_the_silo(hub: HubWithAgents) -> None:
    submit(hub, "saved_files")
    weights = descend([1, 1, 1])[-1]
    assert check_complete(hub, weights, loss=held_out_loss(weights)) == []
    hub.until(lambda: not hub.runs_client("south"), "the client's end")
    assert np.load(hub.fetch_files("south") / "weights.npy") == pytest.approx(weights, abs=1e-6)


def test_a_silo_with_a_nan_is_not_left_out(hub: HubWithAgents) -> None:
    with (hub.data / "south/rows.csv").open("a") as table:
        table.write("nan,2\n")
    submit(hub, "missing_value")
    assert check_failed(hub, "UpdateNotFinite") == 0


def test_a_loop_of_unknown_length_is_refused(hub: HubWithAgents) -> None:
    submit(hub, "until_converged")
    assert check_failed(hub, "UnknownLoopLength") == 0
