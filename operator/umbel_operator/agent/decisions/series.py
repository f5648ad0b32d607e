"""One approval for many training jobs, so that a sweep or a nightly retraining needs only one decision. Pure.

A series is made from the request of its first job. It covers a later request that equals that one in everything but the
job's name and the values that the administrator has listed. So a field that a later release adds is fixed by default.
"""

import datetime
import json
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from pydantic import BaseModel, ConfigDict, Field, TypeAdapter, ValidationError, field_validator

from umbel.common.contracts.script_command import ScriptCommand
from umbel.manifest.fields.kubernetes import RESERVED
from umbel.privacy.terms import UNSET_SEED
from umbel_operator.agent.decisions import terms as job_terms
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.values.answers import SeriesAnswer
from umbel_operator.agent.values.request import SECRET_SEEDS, ApprovalRequest
from umbel_operator.api.digest import digest

VARIABLE = (
    "seed, config.KEY, parameters.KEY, silos.SILO.KEY, noise.epsilon, noise.clip, noise.rounds, resources, deadline or "
    "continues"
)
_VARIABLE = re.compile(
    r"seed|(config|parameters)(\..+)?|silos\.[^.]+\..+|noise\.(epsilon|clip|rounds)|resources|deadline|continues"
)
_MANIFEST = re.compile(r"(spec\.)?(app\.|strategy\.)?")  # so that a value may also be named as in the manifest
_IDENTITY = ("name", "job", "uid", "continues_uid", "terms")  # of the job, or compared in another form

Path = tuple[str, ...]


class JobSeries(BaseModel):
    """An administrator's approval of the ``first`` job and of similar jobs.

    Attributes:
        vary: The names of the values that may differ.
        jobs: The maximum number of jobs, including the first.
        until: The last day, in UTC, on which a job can join.
        by: As in `ApprovalAnswer`.
        at: As in `ApprovalAnswer`.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")  # a limit that is ignored would not be enforced

    name: str
    first: ApprovalRequest
    vary: tuple[str, ...] = ()
    jobs: int | None = Field(default=None, ge=1)
    until: datetime.date | None = None
    by: str
    at: str

    @field_validator("vary")
    @classmethod
    def _variable(cls, names: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(map(variable_name, names))

    def differences(self, request: ApprovalRequest) -> list[str]:
        """Returns the names of the fixed values in which a request differs from the first."""
        first = _values(self.first)
        other = _values(request)
        free = set(self.vary)
        if (first.get(("seed",)), other.get(("seed",))) == ("0", str(UNSET_SEED)):
            free.add("seed")  # the same public seed, and the silo adds a secret
        if "noise.rounds" in self.vary:
            free.add("noise.evaluations")  # which follow from the rounds
        differing = {path for path in first.keys() | other.keys() if first.get(path) != other.get(path)}
        outermost = (path for path in differing if path[:-1] not in differing)
        return sorted(".".join(path) for path in outermost if free.isdisjoint(_names(path)))

    def covers(self, request: ApprovalRequest, site: SiteFile) -> bool:
        """Whether the job is of the kind that was approved. The series may still be closed to it."""
        if (request.namespace, request.image) != (self.first.namespace, self.first.image):
            return False
        return not obstacle(request, site) and not self.differences(request)

    def closed(self, counted: Iterable[str], today: datetime.date, key: str = "") -> str:
        """Returns why a job cannot join the series, or "" if it can.

        A place is reserved for the first job, in whichever order the agent processes the jobs.

        Args:
            counted: The keys of the jobs that have joined.
            key: The `job_key` of the job that wants to join.
        """
        if self.until is not None and today > self.until:
            return "expired"
        if self.jobs is not None and len(self.members(counted) | {key}) > self.jobs:
            return "used up"
        return ""

    def members(self, counted: Iterable[str]) -> set[str]:
        return {job_key(self.first), *counted}

    def answer(self, request: ApprovalRequest) -> SeriesAnswer:
        return SeriesAnswer(request.fingerprint, "Approved", self.by, self.at, series=self.name)

    @property
    def limits(self) -> str:
        jobs = [f"at most {self.jobs} job{'s' if self.jobs != 1 else ''}"] if self.jobs is not None else []
        until = [f"until {self.until}"] if self.until is not None else []
        return ", ".join([*jobs, *until, f"may vary: {' '.join(self.vary) or 'nothing'}"])


def job_key(request: ApprovalRequest) -> str:
    """Identifies a job for counting. The hub chooses uids, so a job with a known uid but other terms counts again."""
    return digest([request.name, request.uid, request.terms])


def obstacle(request: ApprovalRequest, site: SiteFile) -> str:
    """Returns why no series can cover this job; "" if one can."""
    try:
        terms = job_terms.read(request.terms) if request.terms else None
    except ValueError:
        return "its terms cannot be parsed"
    if terms is not None and (terms.program or terms.analysis is not None):
        return (
            "an analysis or a program cannot be approved as a series, because two results can differ by one person's "
            "values; approve each job individually"
        )
    if terms is not None and terms.preparing_silos:
        return (
            "a preparation cannot be approved as a series, because two results can differ by one person's values; "
            "approve each job"
        )
    dataset = site.datasets.get(request.dataset)
    if terms is not None and terms.noise is not None and (dataset is None or dataset.budget is None):
        return (
            "each job of a series would spend its epsilon again, without a limit; set "
            f"datasets.{request.dataset}.budget in the site file"
        )
    return ""


def variable_name(written: str) -> str:
    """Returns the canonical name of a value that may vary in a series.

    Raises:
        ValueError: If the value is fixed in every series.
    """
    name = _MANIFEST.sub("", written, count=1)
    if not _VARIABLE.fullmatch(name):
        raise ValueError(f"cannot vary in a series; use {VARIABLE}")
    return name


def check_present(name: str, request: ApprovalRequest) -> None:
    """Checks that the job has the value called ``name``.

    Raises:
        ValueError: If the job lacks the value, because the name is then probably mistyped.
    """
    value_names = sorted(".".join(path) for path in _values(request))
    group = name.partition(".")[0]
    is_covered = request.terms or (group == "config" and ScriptCommand.of(request.client))
    if is_covered and name not in value_names:
        others = ", ".join(json.dumps(other) for other in value_names if other.startswith(f"{group}."))
        raise ValueError(f"the job has no such value; it has {others or f'no {group}'}")


def _values(request: ApprovalRequest) -> dict[Path, str]:
    """Returns all that a series can fix. The terms repeat the request's image and client, which the policy compares."""
    fields = {name: value for name, value in request.bound().items() if name not in _IDENTITY}
    fields["resources"] = _without_implied_requests(request.resources)
    fields["continues"] = [request.continues, request.continues_uid]
    fields["allowIndividualRelease"] = request.individual_release
    fields["terms"] = bool(request.terms)
    terms = json.loads(request.terms or "{}")
    fields["roster"] = sorted(terms.get("silos", ()))  # so that no silo's name can pass as a value that may vary
    command = ScriptCommand.of(request.client)
    if command:
        fields["client"] = command.without_values().reference
        if not request.terms:  # otherwise the policy compares the values with those in the terms
            fields["config"] = command.values
    return dict(_flattened((), {**terms, **fields}))


def _without_implied_requests(resources: Mapping[str, Any]) -> dict[str, Any]:
    """Leaves out the requests that repeat a limit. The hub adds them to new jobs, and a series may be older."""
    limits = resources.get("limits") or {}
    given = (resources.get("requests") or {}).items()
    requests = {name: amount for name, amount in given if name not in RESERVED or limits.get(name) != amount}
    return {group: amounts for group, amounts in (("requests", requests), ("limits", limits)) if amounts}


def _flattened(path: Path, value: Any) -> Iterator[tuple[Path, str]]:
    """A mapping is a value too, so that an empty one differs from none."""
    if not isinstance(value, Mapping):
        yield path, json.dumps(value, sort_keys=True)
        return
    yield path, "{}"
    for key, inner in value.items():
        yield from _flattened((*path, key), inner)


def _names(path: Path) -> Iterator[str]:
    """Yields the name of a value, and those of the mappings around it."""
    return (".".join(path[:length]) for length in range(1, len(path) + 1))


_STORED = TypeAdapter(list[JobSeries])


def series_text(known: Iterable[JobSeries]) -> str:
    # compat(0.11): after a rollback, that agent could read no series with this field.
    unbound = {"__all__": {"first": {SECRET_SEEDS}}}
    return _STORED.dump_json(list(known), indent=1, exclude_defaults=True, exclude=unbound).decode()


def read_series(text: str) -> list[JobSeries]:
    """Parses the stored series. Series that cannot be read approve nothing.

    Raises:
        ValueError: If the text is invalid.
    """
    try:
        return _STORED.validate_json(text or "[]")
    except ValidationError as error:
        first = error.errors()[0]
        raise ValueError(f"{'.'.join(map(str, first['loc'])) or 'the document'}: {first['msg']}") from None
