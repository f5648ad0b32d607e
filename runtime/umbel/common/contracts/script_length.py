"""How many rounds a job with a script has if its author sets no spec.rounds.total.

Such a job ends when its scripts do. Its status shows the length that the loop has on the public sample. A silo's own
length may depend on its data, so it is never sent.
"""

UNCAPPED = 2**31 - 1  # the resolved spec.rounds.total of such a job; it is never shown
SCRIPT_ROUNDS = "umbel.script_rounds"  # in the metadata of what `initial` writes


def expected_total(total: int, script_rounds: int, committed: int = 0) -> int | None:
    """Returns the number of rounds to show, or None if it is unknown.

    Args:
        total: The resolved spec.rounds.total.
        script_rounds: The length of the loop on the sample, or 0 if it is unknown.
    """
    if total != UNCAPPED:
        return total
    return script_rounds if script_rounds >= max(1, committed) else None
