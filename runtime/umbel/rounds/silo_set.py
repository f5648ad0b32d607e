"""Decides which evaluations may be compared: only those over the same silos.

A mean over other silos is another quantity. Without the silo that has the hardest data, any model looks better.

The best model is chosen among the evaluations over the reference set, which is the largest set of silos that has
evaluated so far. So a silo that goes missing never costs the job its best model.
"""

import hashlib
from collections.abc import Collection
from dataclasses import dataclass

from umbel.rounds.actions import Comparison


@dataclass(frozen=True, slots=True)
class SiloSet:
    """A fingerprint of a set of silos for the saved state, which holds no names. It is never published."""

    digest: str = ""
    size: int = 0

    @classmethod
    def of(cls, silos: Collection[str]) -> SiloSet:
        return cls(hashlib.blake2b("\n".join(sorted(silos)).encode(), digest_size=8).hexdigest(), len(silos))

    @classmethod
    def some_of(cls, silos: Collection[str], count: int) -> SiloSet:
        """Stands for ``count`` of these silos, where masks hide which they are."""
        return cls(cls.of([*silos, f"#{count}"]).digest, count)

    def compare_with(self, reference: SiloSet, members: int) -> Comparison:
        """Compares this set of silos with the reference set.

        Args:
            members: How many silos should evaluate. The set of all members becomes the new reference even after a
                member was removed.

        Returns:
            Same, Wider if this set becomes the new reference, or Other if its metrics cannot be compared.
        """
        # Before the first evaluation, the reference is empty.
        if reference in (self, SiloSet()):
            return "Same"
        return "Wider" if self.size > reference.size or self.size >= members else "Other"
