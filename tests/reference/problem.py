"""What the silos learn: each has a quadratic loss of its own. Both the reference and the client use these rules."""

from functools import cache

import numpy as np

SILOS = "abcdef"
TEST_SILOS = "ghi"  # in some jobs; they have training examples too, which must not count
EXAMPLES = dict(zip(SILOS + TEST_SILOS, (20, 35, 50, 15, 90, 40, 95, 70, 45), strict=True))
HELD_OUT = dict(zip(SILOS + TEST_SILOS, (30, 12, 14, 60, 25, 19, 33, 11, 70), strict=True))
WEIGHTS = dict(zip(SILOS, (700, 1, 300, 900, 100, 400), strict=True))  # so unequal that the sum needs its finer steps
SITE_WEIGHTS = {SILOS[0]: 7, SILOS[3]: 250}  # the other silos count by their examples
STEPS = dict(zip(SILOS + TEST_SILOS, (3, 5, 4, 3, 4, 5, 3, 3, 3), strict=True))
WITHOUT_Z = "d"  # in the torch twin, the silo that does not use one of the tensors
RATE = 0.125
SIZE = 1024  # one block of the codecs
VARIANCE = np.array([1e8, 1.0, 1.0])  # at the start
EPSILON, DELTA, CLIP = 100.0, 1e-5, 11.0  # some updates are longer, and some shorter


@cache
def shape_of(silo):
    draw = np.random.default_rng(ord(silo))
    return draw.uniform(0.5, 2.0, SIZE), draw.normal(0.3, 0.5, SIZE)


def start():
    return np.linspace(-1.0, 1.0, SIZE)


def dtypes(dtype, mixed):
    """Returns the type of each trained tensor, in the order in which they make up the weights."""
    return {"w": dtype, "z": "float64" if dtype == "float32" else "float32", "b": dtype} if mixed else {"w": dtype}


def tensors(weights, mixed):
    """Returns views of the weights by name. A ``mixed`` model has a matrix and two vectors."""
    return {"w": weights[:600].reshape(20, 30), "z": weights[600:900], "b": weights[900:]} if mixed else {"w": weights}


def vector(named):
    """Returns a copy of the weights among the tensors, in float64."""
    return np.concatenate([np.ravel(named[name]).astype(float) for name in "wzb" if name in named])


def gradient(silo, weights, head):
    curvature, centre = shape_of(silo)
    return curvature * (weights - centre + head / 10)


def loss(silo, weights, head):
    return float(np.mean(gradient(silo, weights, head) ** 2))


def next_head(silo, head, trainings):
    """``trainings``: how many came before, which the silo counts in its own state."""
    return head / 2 + STEPS[silo] + trainings


def next_variance(silo, variance):
    """One falls by ten orders of magnitude, one rises by eight, and one is a running mean."""
    return np.array([0.01, 4e8 + 1e6 * EXAMPLES[silo], variance[2] / 2 + STEPS[silo]])


def held_out_loss(silo, weights, head, variance, round_):
    """The last term makes a model in the middle of the job the best one."""
    return loss(silo, weights, head) + variance[2] / 100 + 3 * (round_ - 2) ** 2


def accuracy(loss):
    """A metric with a range, which differential privacy needs."""
    return 1 / (1 + loss)
