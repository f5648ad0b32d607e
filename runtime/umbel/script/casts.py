"""Recognizes a global model after the script has cast it to half precision, which changes its digest."""

from typing import Any, NamedTuple

import ml_dtypes
import numpy as np

from umbel.script.weights import Named, digest_of
from umbel.tensors.layout import is_float

SAMPLE_VALUES = 32  # roughly, of each tensor
HALF_TYPES = (np.float16, ml_dtypes.bfloat16)


class Fingerprint(NamedTuple):
    """The digest of a model's weights, and a few of their floating-point values."""

    digest: bytes
    sample: Any

    def digest_sample(self, dtype: Any = np.float64) -> bytes:
        """Returns a digest of the sample, after rounding it to ``dtype``."""
        with np.errstate(all="ignore"):
            return digest_of([("", self.sample.astype(dtype).astype(np.float64))])


def take_fingerprint(arrays: Named) -> Fingerprint:
    """Reads each array only once, since it may be copied from a GPU."""
    parts = [np.zeros(0)]

    def sample() -> Named:
        for name, array in arrays:
            if is_float(array.dtype):
                parts.append(array.flat[:: max(1, array.size // SAMPLE_VALUES)])
            yield name, array

    digest = digest_of(sample())
    return Fingerprint(digest, np.concatenate(parts, dtype=np.float64))
