"""Clients that evaluate under DP-SGD."""

import torch
from torch.utils.data import DataLoader, TensorDataset

import umbel


def loader(x, y):
    return DataLoader(TensorDataset(x, y), 16)


def scoring(model, batches):
    scores, labels = (torch.cat(column) for column in zip(*batches, strict=True))
    return {
        "precision": umbel.metrics.precision(labels, scores > 0.5),
        "recall": umbel.metrics.recall(labels, scores > 0.5, label=0),
        "auc": umbel.metrics.auc(labels, scores),
    }
