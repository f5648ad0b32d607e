"""A PyTorch training script: a small network learns scikit-learn's handwritten digits."""

import argparse

import torch
from sklearn.datasets import load_digits
from torch.utils.data import DataLoader, TensorDataset

from umbel import script


def network():
    return torch.nn.Sequential(torch.nn.Linear(64, 32), torch.nn.ReLU(), torch.nn.Linear(32, 10))


def loaders(images, labels):
    """(training batches, held-out batches)"""
    data = TensorDataset(torch.tensor(images / 16, dtype=torch.float32), torch.tensor(labels))
    train, test = torch.utils.data.random_split(data, [0.8, 0.2], torch.Generator().manual_seed(0))
    return DataLoader(train, batch_size=16, shuffle=True), DataLoader(test, batch_size=256)


def train(model, optimizer, batches):
    """One epoch."""
    for x, y in batches:
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(model(x), y).backward()
        optimizer.step()


@torch.no_grad()
def evaluate(model, batches):
    loss = correct = total = 0
    for x, y in batches:
        scores = model(x)
        loss += torch.nn.functional.cross_entropy(scores, y, reduction="sum").item()
        correct += (scores.argmax(1) == y).sum().item()
        total += len(y)
    return {"loss": loss / total, "accuracy": correct / total}


def own_digits():
    """Every n-th digit. A real script would take the path of its data instead."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--part", type=int, default=1)
    parser.add_argument("--of", type=int, default=1)
    args = parser.parse_args()
    images, labels = load_digits(return_X_y=True)
    return images[args.part - 1 :: args.of], labels[args.part - 1 :: args.of]


def main():
    training, held_out = loaders(*own_digits())
    model = network()
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    for epoch in script.rounds(range(10), model, examples=len(training.dataset)):
        train(model, optimizer, script.steps(training))
        script.exchange()
        print(epoch + 1, script.report(len(held_out.dataset), **evaluate(model, held_out)))


if __name__ == "__main__":
    main()
