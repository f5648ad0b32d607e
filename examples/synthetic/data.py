"""Synthetic(α, β) of Li et al. (FedProx, arXiv 1812.06127): clients that differ in their model and in their data.

Nothing is stored. A client's numbers come from a counter-based generator (Philox): the seed and the client's number are
its key, and the number of a page is where it starts. So any page can be made by itself, always the same.
"""

import numpy as np

FEATURES, CLASSES = 60, 10
ROWS = 50  # examples of a page; no client has fewer
OWN, HELD_OUT, TRAINING = 0, 1, 2  # pages: what the client is like, its examples for evaluation, the first to train on
SCALES = (np.arange(1, FEATURES + 1) ** -0.6).astype(np.float32)  # Σ = diag(j^−1.2)


def _quantiles(count=2**16):
    """So many equally probable values of the normal distribution: looking them up takes a fifth of drawing."""
    x = np.linspace(-6, 6, 2**18)
    reached = np.cumsum(np.exp(-x * x / 2))
    values = np.interp((np.arange(count) + 0.5) / count, reached / reached[-1], x)
    return ((values - values.mean()) / values.std()).astype(np.float32)


QUANTILES = _quantiles()


class Synthetic:
    """``alpha``: how unlike the clients' models are; ``beta``: how unlike their inputs. ``common``: the part of a
    client's model that is everybody's. It is 0 in the paper, whose 30 clients one model can learn by heart; of
    millions, it can learn only what they have in common."""

    def __init__(self, seed, alpha, beta, common):
        self._alpha, self._beta, self._common = alpha, beta, common
        self._philox = np.random.Philox(key=seed)
        self._start = self._philox.state  # its key becomes (seed, client), its counter (0, page)
        self._everybody = self._normals([0], [OWN], FEATURES * CLASSES)

    def examples(self, clients):
        """How many each has to train on: lognormal(4, 2) + 50."""
        return _examples(self._normals(clients, [OWN] * len(clients), 1))

    def training(self, clients, round):
        """(inputs, labels) of the page that each client trains on in a round: (clients, 50, 60) and (clients, 50)."""
        own = self._own(clients)
        return self._page(clients, own, (TRAINING + round % (_examples(own) // ROWS)).tolist())

    def held_out(self, clients):
        return self._page(clients, self._own(clients), [HELD_OUT] * len(clients))

    def _own(self, clients):
        return self._normals(clients, [OWN] * len(clients), 3 + FEATURES + CLASSES + FEATURES * CLASSES)

    def _page(self, clients, own, pages):
        model, centre = self._alpha * own[:, 1:2], self._beta * own[:, 2:3]
        centres, biases, weights = np.split(own[:, 3:], [FEATURES, FEATURES + CLASSES], axis=1)
        weights = self._common**0.5 * self._everybody + (1 - self._common) ** 0.5 * (weights + model)
        inputs = self._normals(clients, pages, ROWS * FEATURES).reshape(-1, ROWS, FEATURES)
        inputs *= SCALES
        inputs += (centres + centre)[:, None]
        scores = inputs @ weights.reshape(-1, FEATURES, CLASSES) + (biases + model)[:, None]
        return inputs, scores.argmax(axis=2)

    def _normals(self, clients, pages, count):
        """(clients, count) numbers, each from 16 bits of its client's page."""
        words = -(-count // 4)
        drawn = np.empty((len(clients), words), np.uint64)
        key, counter = self._start["state"]["key"], self._start["state"]["counter"]
        for row, client, page in zip(drawn, clients, pages, strict=True):
            key[1], counter[1] = client, page
            self._philox.state = self._start
            row[:] = self._philox.random_raw(words)
        return QUANTILES.take(drawn.view(np.uint16)[:, :count], mode="wrap")


def _examples(own):
    return np.exp(4 + 2 * own[:, 0]).astype(np.int64) + ROWS
