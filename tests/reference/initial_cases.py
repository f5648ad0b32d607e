"""Cases that evaluate the initial model."""

from reference.cases import AXES, Case
from reference.comparing import CASES


class WithInitial(Case):
    initial = True


def cover_all_values() -> list[Case]:
    missing = {(axis, value) for axis, values in AXES.items() for value in values}
    cases: list[Case] = []
    while missing:
        richest = max(CASES, key=lambda case: len(missing.intersection(vars(case).items())))
        missing -= set(vars(richest).items())
        cases.append(WithInitial(**vars(richest)))
    return cases
