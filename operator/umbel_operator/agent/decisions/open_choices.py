"""Lists what a site file leaves open, so that its administrator knows what the hub may choose. Pure."""

from collections.abc import Iterator
from dataclasses import dataclass

from umbel_operator.agent.decisions.allocation import NODES, TASKS
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.settings.site_values import EVERY


@dataclass(frozen=True, slots=True)
class OpenChoice:
    """A choice that the site file leaves to the hub.

    Attributes:
        field: The field of the site file that would limit the choice.
        what: What the hub may choose.
    """

    field: str
    what: str

    def __str__(self) -> str:
        return f"{self.field}: {self.what}"


def open_choices(site: SiteFile) -> tuple[OpenChoice, ...]:
    """Returns what the hub may choose. With approval Manual the administrator sees what a job declares before it runs.
    Only its real duration stays open."""
    unasked = tuple(_choices_without_approval(site)) if site.policy.approval == "Auto" else ()
    return (*unasked, *_time(site))


def _choices_without_approval(site: SiteFile) -> Iterator[OpenChoice]:
    policy = site.policy
    if "*" in policy.images:
        yield OpenChoice("policy.images", "any image")
    if policy.images and not policy.require_digest:
        yield OpenChoice("policy.requireDigest", "the image that a tag points to, which can change")
    for name, patterns in (("clients", policy.clients), ("namespaces", policy.namespaces), ("jobs", policy.jobs)):
        if "*" in patterns:
            yield OpenChoice(f"policy.{name}", f"any {'client module' if name == 'clients' else name[:-1]}")
    if any("*" in pattern for pattern in policy.scripts):
        yield OpenChoice("policy.scripts", "a script's arguments")
    if policy.privacy.min_cohort <= 1:
        yield OpenChoice("policy.privacy.minCohort", "the minimum number of silos behind a released value")
    if policy.privacy.min_examples <= 1:
        yield OpenChoice("policy.privacy.minExamples", "the minimum number of examples behind a released value")
    yield from _resources(site)
    open_to_all = [name for name, dataset in site.datasets.items() if dataset.namespaces == dataset.jobs == EVERY]
    if open_to_all:
        yield OpenChoice(
            "datasets.*.namespaces, .jobs", f"which of the jobs allowed above see {', '.join(open_to_all)}"
        )


def _resources(site: SiteFile) -> Iterator[OpenChoice]:
    ceilings = site.pods.ceilings
    resources = ["cpu", "memory", *([NODES] if site.slurm is not None else [])]
    unlimited = [name for name in resources if name not in ceilings]
    if not any("/" in name and name not in (NODES, TASKS) for name in ceilings):
        unlimited.append("devices")
    if unlimited:
        yield OpenChoice("pods.ceilings", f"a client's requests for {', '.join(unlimited)}")


def _time(site: SiteFile) -> Iterator[OpenChoice]:
    if site.policy.max_seconds is None:
        yield OpenChoice("policy.maxSeconds", "how long a client runs")
