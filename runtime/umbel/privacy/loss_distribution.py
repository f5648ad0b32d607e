"""Privacy loss distributions (PLD) of Gaussian noise on Poisson batches, and their composition.

The privacy loss of an output is the logarithm of how much likelier it is with one dataset than with its neighbor.
Losses of successive steps add up, so their distributions are convolved (Koskela et al. 2020, arXiv 1906.03049). A
distribution is put on a grid by splitting each interval's mass between its two ends (Doroshenko et al. 2022, arXiv
2207.04380). That split, and the cut at the ends of the grid, can only raise δ.

No library does this here. `pld_accountant` compares two schedules at every ε, and Opacus's PRV accountant offers only
one ε at a time. Google's dp-accounting (0.6) would hold every silo's image to attrs below 24. Tests check against both.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

Values = NDArray[np.float64]

DEVIATIONS = 9.5  # noise beyond so many standard deviations has a probability of 1e-21, and counts as an infinite loss
MOST_POINTS = 2**15 - 1  # on each side of zero
PEAK = 500  # the points on each side of the likeliest loss that are convolved without an FFT


@dataclass(frozen=True, slots=True)
class Grid:
    """The losses from ``-points * width`` to ``points * width``."""

    width: float
    points: int

    @classmethod
    def around(cls, epsilon: float, steps: int) -> Grid:
        """Returns a grid that has ``epsilon`` as a point, and is fine enough for the sum of so many losses."""
        reach = 1 + min(3 / epsilon, 6)  # in multiples of epsilon
        up_to_epsilon = min(max(200, math.ceil(20 * math.sqrt(steps))), int(MOST_POINTS / reach))
        return cls(epsilon / up_to_epsilon, int(up_to_epsilon * reach))

    @property
    def losses(self) -> Values:
        return np.arange(-self.points, self.points + 1, dtype=np.float64) * self.width


@dataclass(frozen=True, slots=True)
class LossDistribution:
    """A probability distribution of the privacy loss, on a grid.

    ``masses``: the probability of each loss of the grid. ``infinite``: that of an infinite loss.
    """

    grid: Grid
    masses: Values
    infinite: float

    def then(self, other: LossDistribution) -> LossDistribution:
        """Returns the distribution of both releases together. Losses below the grid are raised to its lowest point,
        and those above it become infinite."""
        points = self.grid.points
        whole = _convolved(self.masses, other.masses)
        masses = whole[points : 3 * points + 1].copy()
        masses[0] += whole[:points].sum()
        return LossDistribution(self.grid, masses, self.infinite + other.infinite + whole[3 * points + 1 :].sum())

    def times(self, count: int) -> LossDistribution:
        """Returns the distribution of ``count`` such releases, at least one."""
        if count == 1:
            return self
        half = self.times(count // 2)
        return half.then(half).then(self) if count % 2 else half.then(half)

    def deltas(self) -> Values:
        """Returns δ for each loss of the grid as ε."""
        losses = self.grid.losses
        from_here, of_neighbor = (
            np.cumsum(masses[::-1])[::-1] for masses in (self.masses, self.masses * np.exp(-losses))
        )
        return np.asarray(self.infinite + from_here - np.exp(losses) * of_neighbor)

    def delta(self, epsilon: float) -> float:
        return self.infinite + float(self.masses @ -np.expm1(np.minimum(epsilon - self.grid.losses, 0)))


def sampled_gaussian(grid: Grid, rate: float, multiplier: float) -> tuple[LossDistribution, LossDistribution]:
    """Returns the distributions of one step: that of the dataset with a unit against the one without, and the reverse.

    Without the unit the output is N(0, z²). With it, the output is N(1, z²) with probability ``rate``.
    """
    losses = grid.losses
    with np.errstate(divide="ignore"):  # no output has a loss below log(1 - rate)
        outputs = multiplier**2 * np.log(np.maximum(np.exp(losses) - (1 - rate), 0) / rate) + 0.5
    without = _normal_masses(outputs / multiplier)
    with_it = (1 - rate) * without + rate * _normal_masses((outputs - 1) / multiplier)
    return _on_grid(grid, with_it, without), _on_grid(grid, without[::-1], with_it[::-1])


def _convolved(one: Values, other: Values) -> Values:
    """An FFT's rounding error is relative to the largest value. Over millions of steps it would bury the tail on which
    δ depends, so the two peaks are convolved directly, and only the rest by FFT."""
    length = 2 * len(one) - 1
    size = 2 ** length.bit_length()
    first = _split(one, size)
    start, peak, peak_spectrum, rest_spectrum = first
    other_start, other_peak, other_peak_spectrum, other_rest_spectrum = first if other is one else _split(other, size)
    spectrum = rest_spectrum * (other_peak_spectrum + other_rest_spectrum) + peak_spectrum * other_rest_spectrum
    whole = np.maximum(np.fft.irfft(spectrum, size)[:length], 0)
    peaks = np.convolve(peak, other_peak)
    whole[start + other_start :][: len(peaks)] += peaks
    return np.asarray(whole)


def _split(masses: Values, size: int) -> tuple[int, Values, NDArray[np.complex128], NDArray[np.complex128]]:
    """Returns where the peak starts, its masses, its spectrum, and the spectrum of all other masses."""
    start = max(0, int(np.argmax(masses)) - PEAK)
    around = slice(start, start + 2 * PEAK)
    rest = masses.copy()
    rest[around] = 0
    return start, masses[around], np.fft.rfft(masses - rest, size), np.fft.rfft(rest, size)


def _normal_masses(edges: Values) -> Values:
    """Returns the mass of a standard normal distribution below, between and above the rising ``edges``. Each is taken
    from the nearer tail, where small differences are exact."""
    edges = np.concatenate([[-np.inf], edges, [np.inf]])
    tails = np.zeros_like(edges)
    near = np.abs(edges) < DEVIATIONS
    tails[near] = [math.erfc(abs(edge) / math.sqrt(2)) / 2 for edge in edges[near].tolist()]
    across_zero = (edges[:-1] < 0) & (edges[1:] > 0)
    return np.where(across_zero, 1 - tails[:-1] - tails[1:], np.abs(np.diff(tails)))


def _on_grid(grid: Grid, own: Values, neighbor: Values) -> LossDistribution:
    """``own``, ``neighbor``: each dataset's probability of a loss below, between and above the points of the grid. The
    split of an interval keeps both probabilities."""
    inside = own[1:-1]
    upper = np.clip((inside - neighbor[1:-1] * np.exp(grid.losses[:-1])) / -math.expm1(-grid.width), 0, inside)
    masses = np.concatenate([own[:1], upper])
    masses[:-1] += inside - upper
    return LossDistribution(grid, masses, float(own[-1]) + math.erfc(DEVIATIONS / math.sqrt(2)))
