"""The beginning and the end of a summary, for a reader who is new to Umbel: the job in a few lines, and the words that
the page uses. Pure."""

from collections.abc import Iterator, Sequence

from umbel.privacy.terms import JobTerms
from umbel_operator.agent.approval_page.parts import Section, Statement
from umbel_operator.agent.values.request import ApprovalRequest
from umbel_operator.api import names

CLAIMED = "In the words of the job's author, which this silo cannot check:"
# For each word: the text by which it is found on the page, and what it means.
WORDS = {
    "Silo": ("silo", "An institution that takes part with its data. This silo is yours."),
    "Hub": (
        "hub",
        "The computers that coordinate the job, and the organization that runs them. Each silo sends its values there, "
        "and the hub's server combines them.",
    ),
    "Client": ("client", "The program that runs the job's code on the data, inside this silo."),
    "Image": ("image", "A package with the job's code and all software that it needs."),
    "Site file": ("site file", "The rules that this silo's administrator has set for all jobs."),
    "Terms": ("terms", "The settings of a job that this silo approves, and that its client follows."),
    "Trial": (" trial", "A run of the job's code on this silo's data alone, which the administrator starts."),
    "Noise": (
        "noise",
        "Random numbers that are permanently added to values, to hide what one row or person contributes.",
    ),
    "Masks": (
        "mask",
        "Random numbers that the silos agree on in secret, and add to what they send. They cancel out in the sum, so "
        "the hub can read the sum, but not one silo's part. This is called secure aggregation.",
    ),
    "Pinned": (
        "pinned",
        "A silo has pinned the keys of the others if its administrator received their fingerprints from them "
        "directly. Otherwise the silo trusts the hub to say who the other silos are.",
    ),
    "Digest": ("digest", "A fingerprint, written in digits and letters. It changes if anything that it covers does."),
}


def in_short(
    request: ApprovalRequest, terms: JobTerms | None, status: str, refusal: str, *, silo: str
) -> Iterator[Statement]:
    for label, text, annotation in (
        ("Purpose", request.purpose, names.PURPOSE),
        ("Contact", request.contact, names.CONTACT),
    ):
        missing = f"Not stated. The job's author can state it in the annotation {annotation}."
        yield Statement(label, CLAIMED if text else missing, text)
    asks = terms is not None and bool(terms.program)
    does, sent = ("computes statistics", "counts and sums") if asks else ("trains a model", "updates of the model")
    if terms is not None and terms.only_evaluates(silo):
        does, sent = "tests a model", "counts and sums"
    yield Statement(
        "What happens",
        f"The job {does} on a dataset of this silo, together with other silos. If its code is honest, the rows stay "
        f"here. The hub, which coordinates the job, gets {sent} from each silo and combines them. The last section "
        "explains the words on this page.",
    )
    yield Statement("Protection", f"{_seen(terms)} {_bound(terms)}")
    if terms is not None and terms.by_silo:
        masks = " Masks do not hide them." if terms.secure_aggregation else ""
        yield Statement("By name", f"This silo's own results are published under its name.{masks}")
    yield Statement("Status", status, refusal)


def _seen(terms: JobTerms | None) -> str:
    if terms is not None and terms.secure_aggregation:
        return f"Masks hide what this silo sends in a sum over at least {terms.threshold} silos."
    return "The hub sees what this silo sends."


def _bound(terms: JobTerms | None) -> str:
    noise = None if terms is None else terms.noise
    if terms is None or noise is None:
        return "No noise is added, so the results may reveal something about a single person."
    adder = "This silo adds" if noise.in_silos else "The hub promises to add"
    unit = {"Example": "row", "Person": "person", "Member": "silo"}[noise.unit]
    return f"{adder} noise, which limits what the results reveal about one {unit} (ε = {noise.epsilon:g})."


def explained(sections: Sequence[Section]) -> Iterator[Statement]:
    """Yields the meaning of those words that the sections use."""
    text = " ".join(statement.words for section in sections for statement in section.statements)
    for word, (stem, meaning) in WORDS.items():
        if stem in text.lower():
            yield Statement(word, meaning)
