"""The elements of a job summary, and their rendering as text and as a web page. Pure."""

import html
import textwrap
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from umbel_operator.agent.values.printable import printable

STYLE = """
body { font: 16px/1.5 system-ui, sans-serif; color: #1c2526; max-width: 52rem; margin: 2rem auto; padding: 0 1rem }
h1 { font-size: 1.6rem; margin-bottom: .3rem; overflow-wrap: anywhere }
h2 { font-size: 1.15rem; margin: 1.8rem 0 .5rem; border-bottom: 2px solid #00796b; break-after: avoid }
dl { margin: 0 }
dl div { display: grid; grid-template-columns: 10rem minmax(0, 1fr); gap: 1rem; padding: .3rem 0; break-inside: avoid }
dt { font-weight: 600 }
dd { margin: 0; overflow-wrap: anywhere }
code { display: block; font-size: .85rem; white-space: pre-wrap; background: #eef3f2; padding: .3rem .5rem }
.warning { border-left: 4px solid #b3541e; background: #fdf3ea; padding: .5rem .8rem }
footer { margin-top: 2rem; color: #526060; font-size: .9rem }
@media (max-width: 36rem) { dl div { grid-template-columns: minmax(0, 1fr); gap: 0 } }
"""
FOOTER = (
    "Umbel wrote this page from the job's request and the silo's site file. It is not a statement of legal compliance."
)


@dataclass(frozen=True, slots=True)
class Statement:
    """One row of a summary.

    Attributes:
        words: Umbel's own text.
        given: Names and values that somebody else has chosen. They are displayed separately, so that they cannot be
            mistaken for Umbel's text.
    """

    label: str
    words: str
    given: str = ""


@dataclass(frozen=True, slots=True)
class Section:
    """A titled group of statements in a summary."""

    title: str
    statements: Sequence[Statement]


@dataclass(frozen=True, slots=True)
class JobSummary:
    """The description of one job for the data's owner.

    Attributes:
        written: The date on which the summary was written.
    """

    title: str
    written: str
    warnings: Sequence[str]
    sections: Sequence[Section]

    def text(self) -> str:
        return "\n".join(map(printable, self._text_lines())) + "\n"

    def html(self) -> str:
        """Returns a page that has no script and loads nothing."""
        return "\n".join(self._html_lines()) + "\n"

    def _text_lines(self) -> Iterator[str]:
        yield self.title
        for warning in self.warnings:
            yield textwrap.fill(f"WARNING: {warning}", 100, subsequent_indent="  ")
        for section in self.sections:
            yield f"\n{section.title}"
            for statement in section.statements:
                yield textwrap.fill(
                    f"{statement.label}: {statement.words}", 100, initial_indent="  ", subsequent_indent="    "
                )
                yield from (f"    | {line}" for line in statement.given.splitlines())

    def _html_lines(self) -> Iterator[str]:
        yield '<!doctype html>\n<html lang="en">\n<head>\n<meta charset="utf-8">'
        yield '<meta name="viewport" content="width=device-width, initial-scale=1">'
        yield "<meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\">"
        yield f"<title>{_escaped(self.title)}</title>\n<style>{STYLE}</style>\n</head>\n<body>"
        yield f"<h1>{_escaped(self.title)}</h1>\n<p>What it means for this silo's data, as of {self.written}.</p>"
        yield from (f'<p class="warning"><b>Warning.</b> {_escaped(warning)}</p>' for warning in self.warnings)
        for section in self.sections:
            yield f"<h2>{_escaped(section.title)}</h2>\n<dl>"
            for statement in section.statements:
                given = f"<code>{_escaped(statement.given)}</code>" if statement.given else ""
                yield f"<div><dt>{_escaped(statement.label)}</dt><dd>{_escaped(statement.words)}{given}</dd></div>"
            yield "</dl>"
        yield f"<footer>{FOOTER}</footer>\n</body>\n</html>"


def _escaped(text: str) -> str:
    """Returns ASCII, so that the page is the same whatever the encoding of the output is."""
    return html.escape(printable(text)).encode("ascii", "xmlcharrefreplace").decode()
