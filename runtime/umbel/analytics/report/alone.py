"""The report of an analysis that one silo has tried on its own rows."""

import html

from umbel.analytics.report.document import STYLE, step_section
from umbel.analytics.report.upgrade import upgrade_result
from umbel.analytics.report.wording import Wording
from umbel.common.contracts.analysis_trial_result import TriedAnalysis
from umbel.report import parts

PRIVATE = "This report is for this silo's eyes only. It shows this silo's rows alone, and nothing was sent."
MASKED = "The job has secure aggregation, so the hub gets these added up over all silos."
UNMASKED = "The job has no secure aggregation, so the hub gets this silo's own sums."
UNROUNDED = "The sums are sent without rounding; the hub rounds or suppresses only what it publishes."
NO_RESULT = (
    "A step without a result here can still succeed in the job, with the rows of all silos. This silo sits a step out "
    "if it has too few rows for it, or has not collected its columns."
)
# The result comes from the job's image, which had no network. It must not get one through a browser.
LOAD_NOTHING = """<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">"""


def page_of_trial(title: str, tried: TriedAnalysis, *, is_masked: bool) -> str:
    """Returns the report as HTML."""
    result = upgrade_result(tried.result)
    wording = Wording(result)
    steps = result["steps"]
    sums = [f"<li>{html.escape(text)}</li>" for text in tried.sums]
    facts = parts.table(["", ""], tried.facts.items())
    rules = wording.rules() + (f" {NO_RESULT}" if tried.steps_without_result else "")
    sections = [
        *(step_section(wording, number, step) for number, step in enumerate(steps, 1)),
        parts.section(
            "What the job would send",
            f"{MASKED if is_masked else UNMASKED} {UNROUNDED}",
            [parts.figure("Kinds of sums", f"<ul>{''.join(sums)}</ul>", legend=[], wide=True)],
        ),
        parts.section(
            "About these numbers", rules, [parts.figure("How the table was read", facts, legend=[], wide=True)]
        ),
    ]
    page = parts.page(title, STYLE + parts.header(title, "Trial", "open", PRIVATE), sections, PRIVATE)
    return page.replace("<title>", f"{LOAD_NOTHING}\n<title>", 1)
