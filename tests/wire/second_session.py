"""Opens one more session for a silo."""

from .cohort import MALLORY, Cohort
from .speaking import Member, dial


def another(cohort: Cohort, silo: str = MALLORY) -> Member:
    """Opens one more connection of a silo that has one."""
    return Member(silo, dial(cohort.server.url, cohort.server.credentials(silo)))
