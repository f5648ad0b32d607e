"""A typical multi-label study on synthetic images, compared with scikit-learn and a FedAvg loop in plain PyTorch."""

import copy
import json
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pytest
import torch
from sklearn.metrics import f1_score, roc_auc_score
from torch import nn

from .study import Study

pytestmark = [pytest.mark.frameworks, pytest.mark.process]

LABELS = 14
PATIENCE = 2
BINNING = 1e-3  # the documented limit by which the histogram of scores may change an AUC

Scans = tuple[torch.Tensor, torch.Tensor]  # images and labels


class Hospital(NamedTuple):
    train: Scans
    validation: Scans
    test: Scans


def make_hospitals() -> list[Hospital]:
    """Returns three hospitals with different sizes and prevalences. The first never has the last label."""
    random = np.random.default_rng(0)
    patterns = 0.2 * random.normal(size=(LABELS, 64))

    def make_scans(count: int, prevalence: np.ndarray) -> Scans:
        labels = random.random((count, LABELS)) < prevalence
        images = labels @ patterns + random.normal(size=(count, 64))
        return torch.tensor(images).float().reshape(-1, 1, 8, 8), torch.tensor(labels).float()

    prevalences = random.uniform(0.03, 0.3, size=(3, LABELS))
    prevalences[0, -1] = 0
    sizes = [(96, 120, 90), (128, 80, 150), (192, 100, 110)]
    return [
        Hospital(*(make_scans(count, prevalence) for count in counts))
        for counts, prevalence in zip(sizes, prevalences, strict=True)
    ]


@torch.no_grad()
def predict_pooled(model: nn.Module, parts: list[Scans]) -> tuple[np.ndarray, np.ndarray]:
    images, labels = map(torch.cat, zip(*parts, strict=True))
    return labels.numpy(), model(images).sigmoid().numpy()


def train_by_fedavg(hospitals: list[Hospital]) -> tuple[list[float], nn.Module]:
    """Returns each epoch's macro AUC on the pooled validation sets, and the best model."""
    torch.manual_seed(0)
    initial = nn.Sequential(nn.Conv2d(1, 4, 3, padding=1), nn.Tanh(), nn.Flatten(), nn.Linear(256, LABELS))
    models = [copy.deepcopy(initial) for _ in hospitals]
    optimizers = [torch.optim.Adam(model.parameters(), lr=0.02) for model in models]
    examples = sum(len(hospital.train[0]) for hospital in hospitals)
    aucs, by_epoch = [], []
    while not aucs or len(aucs) - 1 - np.argmax(aucs) < PATIENCE:
        mean = dict.fromkeys(initial.state_dict(), 0)
        for model, optimizer, hospital in zip(models, optimizers, hospitals, strict=True):
            images, labels = hospital.train
            loss = nn.BCEWithLogitsLoss(pos_weight=((1 - labels).sum(0) / labels.sum(0)).clamp(max=20))
            for x, y in zip(images.split(32), labels.split(32), strict=True):
                optimizer.zero_grad()
                loss(model(x), y).backward()
                optimizer.step()
            for name, tensor in model.state_dict().items():
                mean[name] += tensor.double() * len(images) / examples
        for model in models:
            model.load_state_dict(mean)
        by_epoch.append(copy.deepcopy(models[0]))
        aucs.append(roc_auc_score(*predict_pooled(models[0], [hospital.validation for hospital in hospitals])))
    return aucs, by_epoch[np.argmax(aucs)]


@pytest.mark.parametrize("privacy", [{}, {"secureAggregation": "Everyone"}], ids=["plain", "masked"])
def test_the_study_matches_an_independent_one(tmp_path: Path, privacy: dict[str, str]) -> None:
    hospitals = make_hospitals()
    aucs, best = train_by_fedavg(hospitals)
    study = Study(tmp_path, [1, 2, 3])
    for folder, hospital in zip(study.data.values(), hospitals, strict=True):
        torch.save(tuple(hospital), folder / "scans.pt")
    sample = (torch.zeros(2, 1, 8, 8), torch.tensor([[0.0] * LABELS, [1.0] * LABELS]))
    torch.save([sample] * 3, study.folder / "sample/scans.pt")
    study.mark("silo-2", "dies")

    metrics = [{"name": name} for name in ("auc", "test_auc", "test_f1")]
    run = study.run("chest_xray.py", "{data}", metrics=metrics, privacy=privacy, rounds={"quorum": 3})

    assert run.outcome == "Complete"
    assert not (study.data["silo-2"] / "dies").exists()
    *epochs, closing = (row for row in run.history if row["committed"])
    assert [epoch["auc"] for epoch in epochs] == pytest.approx(aucs, abs=BINNING)
    for name, tensor in best.state_dict().items():
        np.testing.assert_allclose(run.model[f"layers.{name}"], tensor, atol=1e-4)
    assert run.model["criterion.pos_weight"].tolist() == [1] * LABELS, "no silo has sent its class weights"
    labels, scores = predict_pooled(best, [hospital.test for hospital in hospitals])
    expected = {"test_auc": roc_auc_score(labels, scores), "test_f1": f1_score(labels, scores > 0.5, average="macro")}
    assert {name: closing[name] for name in expected} == pytest.approx(expected, abs=BINNING)
    assert "auc" not in closing
    if not privacy:  # masks hide which round a script has restored
        record = json.loads((run.path / "model.record.json").read_text())
        assert record["restoredRound"] == np.argmax(aucs) + 1
        assert record["pooledMetrics"] == ["auc", "test_auc", "test_f1"]
    for folder in study.data.values():
        assert torch.load(folder / "results.pt") == pytest.approx(expected, abs=BINNING)
