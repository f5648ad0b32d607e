"""The part of a report that says which of the listed silos took part, and which failed."""

import html
from collections.abc import Sequence

from umbel.report.parts import one_line, section, table
from umbel.status import silos as silo_rows
from umbel.status.reasons import ASK_FOR_LOG
from umbel.status.silos import SiloRow

NOTE = "Umbel does not record which rounds a silo missed."


def silos_section(rows: Sequence[SiloRow], advice: str = ASK_FOR_LOG, *, has_rounds: bool = True) -> list[str]:
    """Returns the warnings and the table, or nothing if there are no rows. Silos that need attention come first."""
    if not rows:
        return []
    texts = silo_rows.warnings(rows, advice)
    warnings = "".join(f'<p class="bad">Warning: {html.escape(text)}.</p>' for text in texts)
    if not warnings and all(row.rounds == silo_rows.ALL for row in rows):
        names = ", ".join(row.name for row in rows)
        when = " in every round" if has_rounds else ""
        return [section("Silos", "", [one_line(f"Every silo took part{when}: {names}.")])]
    ordered = sorted(rows, key=lambda row: (not row.failure, row.rounds != silo_rows.NONE))
    cells = [
        (row.name, row.state, row.rounds or "unknown", row.code or row.failure or "–", row.exception or "–")
        for row in ordered
    ]
    head = ("silo", "state", "rounds" if has_rounds else "participation", "failure", "exception")
    return [
        section("Silos", NOTE if has_rounds else "", [f'<figure class="wide">{warnings}{table(head, cells)}</figure>'])
    ]
