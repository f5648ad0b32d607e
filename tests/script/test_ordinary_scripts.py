"""Scripts in the style of their libraries' examples, with nothing added but Umbel's calls.

Each gives the results of `plain_fedavg` although one silo's script is killed. Or it is refused, and does so once the
message's remedy is applied.
"""

import copy
import math
import os
import shutil
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from commands import umbel as command
from safetensors.numpy import load_file
from torch import nn

import umbel

from .plain_fedavg import (
    COLUMNS,
    HALF_PRECISION,
    ROWS,
    SAMPLE,
    SCRIPTS,
    Result,
    Silo,
    average,
    check_model,
    descend,
    expect_mixed_precision,
    make_network,
    published,
    squared_error,
    write_rows,
)
from .study import SMALL

pytestmark = [pytest.mark.process, pytest.mark.frameworks]


TREES = ["ash", "beech", "cedar"]
TEST_LOSS = [{"name": "test_loss", "mean": True}]


class Project:
    """A script's folder, its sample, and the data of two silos."""

    def __init__(self, folder: Path, script: str) -> None:
        self.folder = shutil.copytree(SCRIPTS, folder / "job")
        self.script = self.folder / script
        self.data = {"east": folder / "east", "west": folder / "west"}
        self.datasets = [*self.data.values(), self.folder / "sample"]
        self._runs = 0
        for dataset, rows in zip(self.datasets, [*ROWS, SAMPLE], strict=True):
            write_rows(dataset, rows)

    def edit(self, old: str, new: str) -> None:
        text = self.script.read_text()
        assert text.count(old) == 1
        self.script.write_text(text.replace(old, new))

    def start(self, how: Callable[..., umbel.Run], **spec: Any) -> umbel.Run:
        code = {"script": self.script.name, "args": ["{data}"], "sample": "sample"}
        (self.folder / "job.yaml").write_text(umbel.Job(**code, silos=list(self.data), privacy=SMALL, **spec).yaml())
        self._runs += 1
        data = {silo: str(path) for silo, path in self.data.items()}
        return how(self.folder / "job.yaml", data=data, out=self.folder.with_name(f"run-{self._runs}"))

    def check_refused(self, code: str, how: Callable[..., umbel.Run] = umbel.simulate, **spec: Any) -> None:
        run = self.start(how, **spec)
        assert (run.outcome, run.code) == ("Failed", code), run.reason
        assert not any(path.read_text() for path in run.path.rglob("history.jsonl"))

    def run_with_restart(
        self, how: Callable[..., umbel.Run] = umbel.simulate, epoch: int = 2, **spec: Any
    ) -> umbel.Run:
        (marker := self.data["west"] / f"..kill-{epoch}").touch()
        run = self.start(how, **spec)
        assert not marker.exists(), run.reason
        return run


@pytest.fixture
def libraries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", f"{sys.prefix}/libraries", prepend=os.pathsep)


def list_committed(run: umbel.Run) -> list[dict[str, Any]]:
    return [record for record in run.history if record["committed"]]


def check_run(run: umbel.Run, expected: Sequence[Result], final: int = -1, within: float = 1e-5) -> None:
    """``final``: the epoch whose model the job ends with, by a closing round unless it is -1."""
    assert run.outcome == "Complete", run.reason
    check_model(run.model, expected[final], within)
    losses = [result.loss for result in expected] + ([] if final == -1 else [expected[final].loss])
    assert [record["loss"] for record in list_committed(run)] == published(losses)


def train_with(make_optimizer: Callable[[Any], Any], measure: Any = squared_error, epochs: int = 4) -> Any:
    def train(silo: Silo) -> Iterator[None]:
        optimizer = make_optimizer(silo.model.parameters())
        for _ in range(epochs):
            for batch in silo.train.split(8):
                descend(optimizer, measure(silo.model, batch))
            yield

    return train


def adam(parameters: Any) -> Any:
    return torch.optim.Adam(parameters, lr=0.05)


def validate_on_second_half(silos: list[Silo]) -> list[Silo]:
    for silo in silos:
        silo.val = torch.cat([silo.val, silo.test])
    return silos


# ---- optimizers and schedulers


def test_mixed_precision_with_a_scheduler(tmp_path: Path) -> None:
    run = Project(tmp_path, "mixed_precision.py").run_with_restart()
    check_run(run, expect_mixed_precision(), within=HALF_PRECISION)


def test_a_warm_up_with_accumulated_gradients(tmp_path: Path) -> None:
    def train(silo: Silo) -> Iterator[None]:
        first, _, last = silo.model
        groups = [{"params": [first.weight, last.weight]}, {"params": [first.bias, last.bias], "weight_decay": 0}]
        optimizer = torch.optim.AdamW(groups)
        for rate in (0.025, 0.05, 0.075, 0.1, 0.075, 0.025):
            for group in optimizer.param_groups:
                group["lr"] = rate
            for batch in silo.train.split(16):
                optimizer.zero_grad()
                squared_error(silo.model, batch).backward()
                nn.utils.clip_grad_norm_(silo.model.parameters(), 1.0)
                optimizer.step()
            yield

    run = Project(tmp_path, "warm_up.py").run_with_restart()
    check_run(run, average([Silo(rows, make_network) for rows in ROWS], train))


def test_accelerate(tmp_path: Path) -> None:
    def train(silo: Silo) -> Iterator[None]:
        optimizer, batches = torch.optim.AdamW(silo.model.parameters()), silo.train.split(16)
        for epoch in range(4):
            for step, batch in enumerate(batches, epoch * len(batches)):
                optimizer.param_groups[0]["lr"] = 0.1 / (1 + step)
                descend(optimizer, squared_error(silo.model, batch))
            yield

    run = Project(tmp_path, "accelerated.py").run_with_restart()
    check_run(run, average([Silo(rows, lambda: nn.Linear(3, 1)) for rows in ROWS], train))


# ---- two modules


@pytest.mark.usefixtures("libraries")
def test_an_ema_of_timm(tmp_path: Path) -> None:
    def make_both() -> Any:
        model = nn.Sequential()
        model.fc1, model.act, model.fc2 = make_network()
        return nn.ModuleDict({"model": model, "ema": copy.deepcopy(model)})

    def train(silo: Silo) -> Iterator[None]:
        model, ema = silo.model.values()
        optimizer = torch.optim.SGD(model.parameters(), momentum=0.9)
        for epoch in range(4):
            optimizer.param_groups[0]["lr"] = 0.01 * (1 + math.cos(math.pi * epoch / 4))
            for batch in silo.train.split(8):
                descend(optimizer, squared_error(model, batch))
                for mean, current in zip(ema.parameters(), model.parameters(), strict=True):
                    mean.data = 0.8 * mean.data + 0.2 * current.data
            yield

    project = Project(tmp_path, "timm_ema.py")
    project.check_refused("OtherWeightsValidated")
    project.edit("range(4), model", 'range(4), torch.nn.ModuleDict({"model": model, "ema": ema.module})')
    expected = average(
        [Silo(rows, make_both) for rows in ROWS], train, lambda both, rows: squared_error(both.ema, rows)
    )
    check_run(project.run_with_restart(), expected)


def test_a_gan(tmp_path: Path) -> None:
    softplus = nn.functional.softplus

    def fool(gan: Any, noise: Any) -> Any:
        return softplus(-gan.d(gan.g(noise))).mean()

    def train(silo: Silo) -> Iterator[None]:
        gan = silo.model
        for_g = torch.optim.Adam(gan.g.parameters(), lr=0.02, betas=(0.5, 0.999))
        for_d = torch.optim.Adam(gan.d.parameters(), lr=0.01, betas=(0.5, 0.999))
        for epoch in range(4):
            generator = torch.Generator().manual_seed(epoch)
            for batch in silo.train.split(8):
                noise = torch.randn(8, 2, generator=generator)
                descend(for_d, softplus(-gan.d(batch[:, :3])).mean() + softplus(gan.d(gan.g(noise))).mean())
                descend(for_g, fool(gan, noise))
            yield

    project = Project(tmp_path, "gan.py")
    project.check_refused("ParameterOutsideModel")
    project.edit("range(4), generator", 'range(4), nn.ModuleDict({"g": generator, "d": discriminator})')
    silos = [Silo(rows, lambda: nn.ModuleDict({"g": nn.Linear(2, 3), "d": make_network()})) for rows in ROWS]
    expected = average(silos, train, lambda gan, _: fool(gan, torch.linspace(-1, 1, 16).view(8, 2)))
    check_run(project.run_with_restart(), expected)


# ---- the best model

BEST = 5  # the epoch


def overfit(epochs: int, prefix: str = "") -> list[Result]:
    train = train_with(lambda parameters: torch.optim.SGD(parameters, lr=0.02, momentum=0.3), epochs=epochs)
    results = average([Silo(rows, lambda: nn.Linear(3, 1)) for rows in ROWS], train)
    assert np.argmin([result.loss for result in results]) == BEST
    return [Result({prefix + name: array for name, array in model.items()}, loss) for model, loss in results]


def check_tested(run: umbel.Run, expected: Sequence[Result]) -> None:
    assert run.outcome == "Complete", run.reason
    check_model(run.model, expected[BEST])
    *epochs, closing = list_committed(run)
    assert [record["loss"] for record in epochs] == published([result.loss for result in expected])
    weight, bias = expected[BEST].model.values()
    rows = np.concatenate([np.split(own, 4)[3] for own in ROWS])
    assert closing["test_loss"] == published(np.mean((rows[:, :3] @ weight[0] + bias - rows[:, 3]) ** 2))


def test_a_copy_of_the_best_module_after_an_earlier_restart(tmp_path: Path) -> None:
    run = Project(tmp_path, "best_copy.py").run_with_restart(epoch=BEST - 1, metrics=TEST_LOSS)
    check_tested(run, overfit(8))


def test_a_copy_of_the_best_module_that_a_restart_loses(tmp_path: Path) -> None:
    project = Project(tmp_path, "best_copy.py")
    run = project.run_with_restart(epoch=BEST + 2, metrics=TEST_LOSS)
    assert (run.outcome, run.code) == ("Failed", "BestModelForgotten"), run.reason
    project.edit('best_loss, best = float("inf"), None', 'best = {"loss": float("inf")}')
    project.edit("examples=len(train)", "examples=len(train), keep=[best]")
    project.edit("< best_loss", '< best["loss"]')
    project.edit(
        "best_loss, best = val_loss, copy.deepcopy(model)",
        "best.update(loss=val_loss, weights=copy.deepcopy(model.state_dict()))",
    )
    project.edit("model = best", 'model.load_state_dict(best["weights"])')
    check_tested(project.run_with_restart(epoch=BEST + 2, metrics=TEST_LOSS), overfit(8))


def test_lightning_tests_a_module_from_its_best_checkpoint(tmp_path: Path) -> None:
    run = Project(tmp_path, "lightning_best.py").run_with_restart(epoch=BEST + 2, metrics=TEST_LOSS)
    check_tested(run, overfit(8, "head."))


def test_early_stopping_in_plain_variables(tmp_path: Path) -> None:
    project = Project(tmp_path, "early_stopping.py")
    run = project.run_with_restart(epoch=BEST + 2)
    assert (run.outcome, run.code) == ("Failed", "BestModelForgotten"), run.reason
    project.edit('best_loss, best_weights, bad_epochs = float("inf"), None, 0', 'best = {"loss": float("inf")}')
    project.edit("examples=len(train)", "examples=len(train), keep=[best]")
    project.edit("< best_loss", '< best["loss"]')
    project.edit("best_loss, best_weights, bad_epochs =", 'best["loss"], best["weights"], best["bad_epochs"] =')
    project.edit("bad_epochs += 1", 'best["bad_epochs"] += 1')
    project.edit("bad_epochs == 3", 'best["bad_epochs"] == 3')
    project.edit("(best_weights)", '(best["weights"])')
    check_run(project.run_with_restart(epoch=BEST + 2), overfit(BEST + 4), final=BEST)


# ---- what a script derives from its data


def cross_entropy(model: Any, rows: Any) -> Any:
    return nn.functional.cross_entropy(model(rows[:, :3]), rows[:, 3].long())


def label_trees() -> list[np.ndarray]:
    """Returns the rows of both silos and the sample, with a class in the last column. The second silo has no ash."""
    tables = [rows.copy() for rows in (*ROWS, SAMPLE)]
    for rows, first in zip(tables, (0, 1, 0), strict=True):
        rows[:, 3] = first + np.arange(len(rows)) % (3 - first)
    return tables


@pytest.mark.usefixtures("libraries")
def test_an_image_folder_that_lacks_a_class(tmp_path: Path) -> None:
    from PIL import Image

    def train(silo: Silo) -> Iterator[None]:
        optimizer = torch.optim.SGD(silo.model.parameters(), momentum=0.9)
        for rate in (0.1, 0.1, 0.1, 0.01):
            optimizer.param_groups[0]["lr"] = rate
            for batch in silo.train[silo.train[:, 3].argsort(stable=True)].split(8):
                descend(optimizer, cross_entropy(silo.model, batch))
            yield

    project, tables = Project(tmp_path, "image_folder.py"), label_trees()
    for dataset, rows in zip(project.datasets, tables, strict=True):
        pixels = (128 + 40 * rows[:, :3]).clip(0, 255).astype(np.uint8)
        rows[:, :3] = pixels / 255
        for number, pixel in enumerate(pixels):
            folder = dataset / ("train" if number < len(rows) / 2 else "val") / TREES[int(rows[number, 3])]
            folder.mkdir(parents=True, exist_ok=True)
            Image.fromarray(pixel.reshape(1, 1, 3)).save(folder / f"{number:03}.png")
    project.check_refused("ClassNumbersDiffer")
    remedy = "dataset.target_transform = script.data().class_numbers(dataset.classes).item"
    project.edit("model = nn", f"for dataset in splits.values():\n    {remedy}\nmodel = nn")
    silos = [Silo(rows, lambda: nn.Sequential(nn.Flatten(), nn.Linear(3, 3))) for rows in tables[:2]]
    expected = average(validate_on_second_half(silos), train, cross_entropy)
    check_run(project.run_with_restart(data={"classes": TREES}), expected)


def test_a_scaler_of_scikit_learn(tmp_path: Path) -> None:
    project = Project(tmp_path, "standard_scaler.py")
    project.check_refused("ScalerDiffers")
    project.edit(
        "scaler.fit_transform(x), scaler.transform(x_val)", "script.data().scale(x), script.data().scale(x_val)"
    )
    run = project.run_with_restart(prepare={"scaling": True}, data={"features": COLUMNS[:3]})
    pooled = np.concatenate(ROWS)[:, :3]
    scaled = [np.column_stack([(rows[:, :3] - pooled.mean(0)) / pooled.std(0), rows[:, 3]]) for rows in ROWS]
    silos = validate_on_second_half([Silo(rows, lambda: nn.Linear(3, 1)) for rows in scaled])
    check_run(run, average(silos, train_with(adam)))


def test_a_label_encoder_and_swapped_columns(tmp_path: Path) -> None:
    import pandas

    project, tables = Project(tmp_path, "label_encoder.py"), label_trees()
    for dataset, rows in zip(project.datasets, tables, strict=True):
        table = pandas.DataFrame(rows[:, :3], columns=COLUMNS[:3]).assign(tree=np.take(TREES, rows[:, 3].astype(int)))
        table.iloc[:, [1, 0, 2, 3] if dataset.name == "west" else [0, 1, 2, 3]].to_csv(
            dataset / "table.csv", index=False
        )
    features = {"features": COLUMNS[:3]}
    project.check_refused("ColumnOrderDiffers")
    project.edit('table.drop(columns="tree")', "table[list(script.data().features)]")
    project.check_refused("EncoderDiffers", data=features)
    project.edit(".fit_transform(", f".fit({TREES}).transform(")
    silos = validate_on_second_half([Silo(rows, lambda: nn.Linear(3, 3)) for rows in tables[:2]])
    check_run(project.run_with_restart(data=features), average(silos, train_with(adam, cross_entropy), cross_entropy))


def test_a_recommender_with_a_private_table(tmp_path: Path) -> None:
    def rate_films(users: int, count: int) -> np.ndarray:
        return np.column_stack([np.arange(count) % users, np.random.default_rng(users).integers(5, size=(count, 2))])

    def make_silo(users: int, count: int) -> Silo:
        sizes = {"films": 5, "users": users}
        return Silo(
            rate_films(users, count),
            lambda: nn.ModuleDict({name: nn.Embedding(size, 2, sparse=True) for name, size in sizes.items()}),
        )

    def measure(model: Any, rows: Any) -> Any:
        return ((model.users(rows[:, 0].long()) * model.films(rows[:, 1].long())).sum(1) - rows[:, 2]).square().mean()

    project, shapes = Project(tmp_path, "recommender.py"), [(4, 64), (7, 96), (2, 16)]
    for dataset, shape in zip(project.datasets, shapes, strict=True):
        np.savetxt(dataset / "table.csv", rate_films(*shape), "%d", ",", header="user,film,stars", comments="")
    run = project.run_with_restart(umbel.run, model={"localParameters": ["users.weight"]})
    silos = validate_on_second_half([make_silo(*shape) for shape in shapes[:2]])
    train = train_with(lambda parameters: torch.optim.SparseAdam(parameters, lr=0.05), measure)
    check_run(run, average(silos, train, measure, private=["users.weight"]))

    copy_of_west = run.path / "silos/west/state/model.safetensors"
    command("export", project.folder / "job.yaml", "--model", copy_of_west, "--out", tmp_path / "exported")
    own = {name: tensor.numpy() for name, tensor in silos[1].model.state_dict().items()}
    check_model(load_file(tmp_path / "exported/model.safetensors"), Result(own, math.nan))
