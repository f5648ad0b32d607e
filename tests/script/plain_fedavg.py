"""The data of the scripts in `ordinary`, and federated averaging in plain torch, which gives their right results."""

import warnings
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import pytest

SCRIPTS = Path(__file__).with_name("ordinary")
COLUMNS = ["age", "dose", "weight", "response"]


def make_rows(seed: int, count: int) -> np.ndarray:
    """The second half is held out. Its slopes are flatter, so a linear model soon overfits."""
    generator = np.random.default_rng(seed)
    x = generator.normal(size=(count, 3))
    y = x @ [2.0, -2.0, 0.5 * seed] * np.repeat([1, 0.7], count // 2) + 0.1 * generator.normal(size=count)
    return np.column_stack([x, y]).round(3)


ROWS = [make_rows(1, 64), make_rows(2, 96)]
SAMPLE = make_rows(0, 16)


def write_rows(folder: Path, rows: np.ndarray) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    np.savetxt(folder / "table.csv", rows, "%.3f", ",", header=",".join(COLUMNS), comments="")


class Silo:
    """A silo's model, and its rows: a half for the training, and a quarter each for the validation and the test."""

    def __init__(self, rows: np.ndarray, make_model: Callable[[], Any]) -> None:
        import torch

        torch.manual_seed(0)
        self.model = make_model()
        self.train, held_out = torch.tensor(rows, dtype=torch.float32).chunk(2)
        self.val, self.test = held_out.chunk(2)


class Result(NamedTuple):
    model: dict[str, np.ndarray]
    loss: float


def squared_error(model: Any, rows: Any) -> Any:
    return (model(rows[:, :3]) - rows[:, 3:]).square().mean()


def average(
    silos: Sequence[Silo],
    train: Callable[[Silo], Iterator[None]],
    measure: Callable[[Any, Any], Any] = squared_error,
    private: Collection[str] = (),
) -> list[Result]:
    """Returns the result of each round. ``train`` yields after each epoch."""
    import torch

    results = []
    for _ in zip(*map(train, silos), strict=True):
        states = [silo.model.state_dict() for silo in silos]
        sizes = [len(silo.train) for silo in silos]
        model = {
            name: np.average([state[name].numpy() for state in states], axis=0, weights=sizes)
            for name in states[0]
            if name not in private
        }
        for silo in silos:
            silo.model.load_state_dict({name: torch.tensor(array) for name, array in model.items()}, strict=False)
        losses = [measure(silo.model, silo.val).item() for silo in silos]
        results.append(Result(model, np.average(losses, weights=[len(silo.val) for silo in silos])))
    return results


def descend(optimizer: Any, loss: Any) -> None:
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()


def check_model(model: Mapping[str, Any], expected: Result, within: float = 1e-5) -> None:
    assert model.keys() == expected.model.keys()
    for name, array in expected.model.items():
        np.testing.assert_allclose(model[name], array, rtol=0, atol=within, err_msg=name)


def published(value: Any) -> Any:
    return pytest.approx(value, rel=5e-3)  # three digits


def make_network() -> Any:
    from torch import nn

    return nn.Sequential(nn.Linear(3, 4), nn.Tanh(), nn.Linear(4, 1))


# The last bit of a mean can change a rounding to float16.
HALF_PRECISION = 1e-3


def expect_mixed_precision() -> list[Result]:
    import torch

    def train(silo: Silo) -> Iterator[None]:
        batches = silo.train.split(8)
        optimizer = torch.optim.AdamW(silo.model.parameters())
        scheduler = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.05, total_steps=4 * len(batches))
        scaler = torch.amp.GradScaler("cpu")
        for _ in range(4):
            for batch in batches:
                optimizer.zero_grad()
                with torch.autocast("cpu", dtype=torch.float16):
                    loss = squared_error(silo.model, batch)
                scaler.scale(loss).backward()
                scaler.step(optimizer)
                scaler.update()
                with warnings.catch_warnings(action="ignore"):  # about a skipped first step
                    scheduler.step()
            assert scaler.get_scale() < 2**16, "a new scaler would skip steps again"
            yield

    return average([Silo(rows, make_network) for rows in ROWS], train)
