"""The kind of metric for translators: BLEU, from the counts that sacrebleu makes in each silo."""

import math

from umbel.sdk.metric_kinds.base import Cells, MetricKind, Sums, are_counts
from umbel.sdk.metric_kinds.layouts import MaskedLayout

# The keys. Those of n-grams are for n from 1 to 4.
TEXTS = 0
REFERENCE_TOKENS = 1
NGRAMS = range(2, 6)  # in the outputs
MATCHES = range(6, 10)
KEYS = range(10)


class Bleu(MetricKind):
    """The BLEU of a corpus from 0 to 100, with sacrebleu's default smoothing."""

    pattern = "bleu"
    layout = MaskedLayout(min_size=len(KEYS), max_size=len(KEYS))
    allows_noise = False

    def is_valid(self, cells: Cells) -> bool:
        return are_counts(cells.values()) and self.is_possible(cells)

    def is_possible(self, sums: Sums) -> bool:
        has_ngrams = all(matches <= ngrams for matches, ngrams in _list_orders(sums))
        return TEXTS in sums and all(key in KEYS for key in sums) and has_ngrams

    def size(self, sums: Sums) -> int:
        return int(sums[TEXTS])

    def value(self, sums: Sums) -> float:
        orders = _list_orders(sums)
        if not (any(matches for matches, _ in orders) and all(ngrams for _, ngrams in orders)):
            return 0.0
        log_precision = 0.0
        smoothing = 1.0  # stands in for the matches of an order that has none
        for matches, ngrams in orders:
            if not matches:
                smoothing /= 2
            log_precision += math.log((matches or smoothing) / ngrams) / len(orders)
        log_brevity = min(0.0, 1 - sums.get(REFERENCE_TOKENS, 0) / sums[NGRAMS[0]])
        return 100 * math.exp(log_brevity + log_precision)


def _list_orders(sums: Sums) -> list[tuple[int, int]]:
    """Returns the matches and the n-grams of each order."""
    return [(sums.get(matches, 0), sums.get(ngrams, 0)) for matches, ngrams in zip(MATCHES, NGRAMS, strict=True)]
