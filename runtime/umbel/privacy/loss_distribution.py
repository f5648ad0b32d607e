"""Privacy loss distributions (PLD) of Gaussian noise on Poisson batches, and their composition.

The privacy loss of an output is the logarithm of how much likelier it is with one dataset than with its neighbor.
Losses of successive steps add up, so their distributions are convolved (Koskela et al. 2020, arXiv 1906.03049). A
distribution is put on a grid by splitting each interval's mass between its two ends (Doroshenko et al. 2022, arXiv
2207.04380). That split, and the cut at the ends of the grid, can only raise δ.

No library does this here. `pld_accountant` compares two schedules at every ε, and Opacus's PRV accountant offers only
one ε at a time. Google's dp-accounting (0.6) would hold every silo's image to attrs below 24. Tests check against both.
"""

import math
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

Values = NDArray[np.float64]

DEVIATIONS = 9.5  # noise beyond so many standard deviations has a probability of 1e-21, and counts as an infinite loss
MAX_POINTS = 2**15 - 1  # on each side of zero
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
        # Each step adds a discretization error, so more steps need more points between 0 and epsilon.
        up_to_epsilon = min(max(200, math.ceil(20 * math.sqrt(steps))), int(MAX_POINTS / reach))
        return cls(epsilon / up_to_epsilon, int(up_to_epsilon * reach))

    @property
    def losses(self) -> Values:
        return np.arange(-self.points, self.points + 1, dtype=np.float64) * self.width


@dataclass(frozen=True, slots=True)
class LossDistribution:
    """A probability distribution of the privacy loss, on a grid.

    Attributes:
        masses: The probability of each loss on the grid.
        infinite: The probability of an infinite loss.
    """

    grid: Grid
    masses: Values
    infinite: float

    def compose(self, other: LossDistribution) -> LossDistribution:
        """Returns the distribution of both releases together. Losses below the grid are raised to its lowest point,
        and those above it become infinite."""
        points = self.grid.points
        # The sum of two losses reaches twice as far as the grid, so the grid is the middle half of the convolution.
        below, inside, above = np.split(_convolve(self.masses, other.masses), [points, 3 * points + 1])
        masses = inside.copy()
        masses[0] += below.sum()
        return LossDistribution(self.grid, masses, self.infinite + other.infinite + above.sum())

    def self_compose(self, count: int) -> LossDistribution:
        """Returns the distribution of ``count`` such releases, at least one, by repeated squaring."""
        if count == 1:
            return self
        half = self.self_compose(count // 2)
        doubled = half.compose(half)
        return doubled.compose(self) if count % 2 else doubled

    def deltas(self) -> Values:
        """Returns δ for each loss of the grid as ε."""
        # δ(ε) = P(loss ≥ ε) − e^ε · Q(loss ≥ ε). The neighbor's probability Q of an output is P · e^−loss.
        losses = self.grid.losses
        tail = _sum_tails(self.masses)
        neighbor_tail = _sum_tails(self.masses * np.exp(-losses))
        return np.asarray(self.infinite + tail - np.exp(losses) * neighbor_tail)

    def delta(self, epsilon: float) -> float:
        """Returns δ at one ε: the expectation of max(0, 1 − e^(ε − loss))."""
        return self.infinite + float(self.masses @ -np.expm1(np.minimum(epsilon - self.grid.losses, 0)))


def sampled_gaussian(grid: Grid, rate: float, multiplier: float) -> tuple[LossDistribution, LossDistribution]:
    """Returns the distributions of one step: that of the dataset with a unit against the one without, and the reverse.

    Without the unit the output is N(0, z²). With it, the output is N(1, z²) with probability ``rate``.
    """
    losses = grid.losses
    # The loss of an output x is log(1 − rate + rate · e^((x − ½) / z²)). Solve that for x at each point of the grid.
    with np.errstate(divide="ignore"):  # no output has a loss below log(1 - rate)
        outputs = multiplier**2 * np.log(np.maximum(np.exp(losses) - (1 - rate), 0) / rate) + 0.5
    without_unit = _normal_masses(outputs / multiplier)
    with_unit = (1 - rate) * without_unit + rate * _normal_masses((outputs - 1) / multiplier)
    # Swapping the datasets negates each loss, which reverses the symmetric grid.
    return _discretize(grid, with_unit, without_unit), _discretize(grid, without_unit[::-1], with_unit[::-1])


def _sum_tails(masses: Values) -> Values:
    """Returns the sum from each index to the end."""
    return np.cumsum(masses[::-1])[::-1]


class _SplitMasses(NamedTuple):
    """A distribution as the sum of two parts: the masses around its mode, and all the rest."""

    peak_start: int
    peak: Values
    peak_spectrum: NDArray[np.complex128]
    rest_spectrum: NDArray[np.complex128]


def _convolve(left_masses: Values, right_masses: Values) -> Values:
    """Convolves two distributions without losing accuracy in the tails.

    An FFT's rounding error is relative to the largest value. Over millions of steps it would bury the tail on which δ
    depends, so the two peaks are convolved directly, and only the rest by FFT.
    """
    length = 2 * len(left_masses) - 1
    fft_size = 2 ** length.bit_length()
    left = _split_off_peak(left_masses, fft_size)
    right = left if right_masses is left_masses else _split_off_peak(right_masses, fft_size)
    # (peak + rest) * (peak + rest) has four terms. These are the three that have a rest.
    spectrum = (
        left.rest_spectrum * (right.peak_spectrum + right.rest_spectrum) + left.peak_spectrum * right.rest_spectrum
    )
    convolution = np.maximum(np.fft.irfft(spectrum, fft_size)[:length], 0)
    peaks = np.convolve(left.peak, right.peak)
    start = left.peak_start + right.peak_start
    convolution[start : start + len(peaks)] += peaks
    return np.asarray(convolution)


def _split_off_peak(masses: Values, fft_size: int) -> _SplitMasses:
    start = max(0, int(np.argmax(masses)) - PEAK)
    peak = slice(start, start + 2 * PEAK)
    rest = masses.copy()
    rest[peak] = 0
    return _SplitMasses(start, masses[peak], np.fft.rfft(masses - rest, fft_size), np.fft.rfft(rest, fft_size))


def _normal_masses(edges: Values) -> Values:
    """Returns the mass of a standard normal distribution below, between and above the rising ``edges``. Each is taken
    from the nearer tail, where small differences are exact."""
    edges = np.concatenate([[-np.inf], edges, [np.inf]])
    tails = np.zeros_like(edges)
    near = np.abs(edges) < DEVIATIONS
    tails[near] = [math.erfc(abs(edge) / math.sqrt(2)) / 2 for edge in edges[near].tolist()]
    across_zero = (edges[:-1] < 0) & (edges[1:] > 0)
    return np.where(across_zero, 1 - tails[:-1] - tails[1:], np.abs(np.diff(tails)))


def _discretize(grid: Grid, dataset: Values, neighbor: Values) -> LossDistribution:
    """Moves the mass of each interval to its two ends, in a way that keeps its probability under both datasets.

    If the losses from 0 to log 2 have the probabilities 0.4 and 0.3, each end gets 0.2, since 0.2 + 0.2 / 2 = 0.3.

    Args:
        dataset: The probabilities of a loss below, between and above the grid points.
        neighbor: The same probabilities under the neighboring dataset.
    """
    inside = dataset[1:-1]
    # For the interval from a to b, solve lower + upper = inside and lower · e^−a + upper · e^−b = neighbor.
    upper = np.clip((inside - neighbor[1:-1] * np.exp(grid.losses[:-1])) / -math.expm1(-grid.width), 0, inside)
    # Losses below the grid go to its lowest point. Those above it, and the noise's cut tails, count as infinite.
    masses = np.concatenate([dataset[:1], upper])
    masses[:-1] += inside - upper
    return LossDistribution(grid, masses, float(dataset[-1]) + math.erfc(DEVIATIONS / math.sqrt(2)))
