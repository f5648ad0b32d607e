"""The share of the training phase that silos spent waiting for the slowest one, in a synchronous job."""

import html
from collections.abc import Iterator, Sequence
from importlib import metadata

from umbel.report.records import Record

LARGE_SHARE = 0.3  # from here on, the report names the remedy
GUIDE = "docs/train/slow-silos.md#give-every-silo-the-same-number-of-steps"


def waiting_share(records: Sequence[Record]) -> float | None:
    """Returns the share over the committed rounds, or None if none has a published sum of several silos' times.

    A silo waits from the arrival of its update until the training phase ends. Only silos whose updates were accepted
    count, since nothing is known about the others. Rounds with queued or paused silos are left out, since their sums
    lack that time.
    """
    present = 0.0
    working = 0.0
    for record in records:
        arrived = record.counts["full"] + record.counts["partial"]
        is_comparable = record.committed and arrived > 1 and not record.away_seconds
        if is_comparable and record.client_seconds is not None:
            present += arrived * record.seconds["train"]
            working += record.client_seconds
    return max(0.0, 1 - working / present) if present else None


def waiting_note(records: Sequence[Record]) -> Iterator[str]:
    """Yields a paragraph of HTML, if the share is known."""
    share = waiting_share(records)
    if share is None:
        return
    text = f"The silos spent {share:.0%} of the training phase waiting for the slowest one."
    if share >= LARGE_SHARE:
        text += f" If they differ in size, give every silo the same number of steps per round: see {_link_to_guide()}."
    yield f'<p class="note">{text}</p>'


def _link_to_guide() -> str:
    """A published release knows the address of its sources. Any other installation can give only the page's path."""
    package = metadata.metadata("umbel")
    urls = dict(entry.split(", ", 1) for entry in package.get_all("Project-URL") or ())
    if "Source" not in urls:
        return GUIDE
    address = f"{urls['Source'].removesuffix('/')}/blob/v{package['Version']}/{GUIDE}"
    return f'<a href="{html.escape(address)}">{GUIDE}</a>'
