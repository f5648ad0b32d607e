"""Lists a group's commands under headings in its ``--help``."""

from collections.abc import Mapping, Sequence

import click

OTHERS = "Other commands"


def write_sections(
    formatter: click.HelpFormatter, sections: Mapping[str, Sequence[str]], summaries: Mapping[str, str]
) -> None:
    """Writes each command's summary under its heading. Commands that no section names are listed last.

    Args:
        formatter: The help page to write to.
        sections: The command names under each heading.
        summaries: The summary of each available command.
    """
    width = max(map(len, summaries))
    others = [name for name in summaries if not any(name in names for names in sections.values())]
    for heading, names in {**sections, OTHERS: others}.items():
        rows = [(name.ljust(width), summaries[name]) for name in names if name in summaries]
        if rows:
            with formatter.section(heading):
                formatter.write_dl(rows)
