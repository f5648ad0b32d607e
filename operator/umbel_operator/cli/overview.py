"""`umbel hub status`: the state of the hub in a few lines, with warnings about everything that needs a person."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from umbel.common.contracts import job_states
from umbel.errors import CliError
from umbel.status import job_reasons as reasons
from umbel.status.job_reasons import look_up_state, look_up_unready
from umbel.status.silos import APPROVAL_PENDING
from umbel.wire import pki
from umbel_operator.api.conditions import Condition, seconds, timestamp
from umbel_operator.api.job_status import FederatedJobStatus
from umbel_operator.api.silo_status import read_silo_status
from umbel_operator.api.stored_status import read_status, read_summary, state_of
from umbel_operator.cli.silo_list import INVITATION_EXPIRED, READY, UNKNOWN, silo_state
from umbel_operator.hub.ca import rotation
from umbel_operator.hub.ca.rotation import CA_SECRET, Keys
from umbel_operator.hub.join import address
from umbel_operator.hub.planning.participants import named
from umbel_operator.kube import CONFIG_MAP, FEDERATED_JOB, LEASE, SECRET, SILO, Kube, Object
from umbel_operator.service.health import DEAF_SECONDS, HEARTBEAT

if TYPE_CHECKING:
    from umbel_operator.hub.unsupported import VersionReport

CA_WARNING_SECONDS = 60 * 86_400.0  # a warning appears this long before the CA expires
SHOWN = 10  # the most warnings of one kind that are shown

Objects = Sequence[Object]


@dataclass(frozen=True, slots=True)
class BackupSummary:
    """Whether backups are scheduled, and the time of the newest one."""

    scheduled: bool
    time: str = ""


NO_BACKUP = BackupSummary(scheduled=False)


@dataclass(frozen=True, slots=True)
class HubState:
    """A snapshot of the hub for `umbel hub status`.

    Attributes:
        now: The time by the hub's clock, because this machine's clock may be wrong.
        heartbeat: The Unix time of the operator's last heartbeat, or None if no operator has ever run.
        fault: Why ``keys`` could not be read.
        backup: The state of the scheduled backups.
    """

    now: float
    heartbeat: float | None
    keys: Keys | None
    fault: str
    join_url: str
    silos: Objects
    jobs: Objects
    versions: VersionReport | None = None
    backup: BackupSummary = NO_BACKUP


async def read_state(kube: Kube, namespace: str) -> HubState:
    """Reads a snapshot of the hub whose operator runs in ``namespace``.

    Raises:
        ApiError: If a request fails.
        CliError: If the namespace has no hub.
    """
    # The other commands start without these imports.
    from umbel_operator.hub.backups import record
    from umbel_operator.hub.unsupported import check_versions, list_operators

    lease = await kube.get(LEASE, HEARTBEAT, namespace)
    renewed = ((lease or {}).get("spec") or {}).get("renewTime")
    secret = await kube.get(SECRET, CA_SECRET, namespace)
    if lease is None and secret is None and await list_operators(kube, namespace) == []:
        raise CliError(f"no hub found in namespace {namespace}; specify the operator's namespace with --namespace")
    keys = None
    fault = ""
    try:
        keys = rotation.keys_of(secret) if secret is not None else None
    except ValueError as error:
        fault = str(error)
    silos = await kube.list(SILO)
    if secret is None and any(map(rotation.may_trust_a_ca, silos)):
        fault = rotation.missing_message(namespace)
    address_config = await kube.get(CONFIG_MAP, address.NAME, namespace)
    jobs = await kube.list(FEDERATED_JOB)
    backup = await kube.get(CONFIG_MAP, record.NAME, namespace)
    return HubState(
        now=kube.now(),
        heartbeat=seconds(renewed) if renewed else None,
        keys=keys,
        fault=fault,
        join_url=(address_config or {}).get("data", {}).get(address.URL, ""),
        silos=silos,
        jobs=jobs,
        versions=await check_versions(kube, namespace, silos, jobs),
        backup=NO_BACKUP if backup is None else BackupSummary(True, (backup.get("data") or {}).get(record.TIME, "")),
    )


@dataclass(frozen=True, slots=True)
class OperatorSummary:
    """Whether the operator sends heartbeats."""

    alive: bool
    heartbeat: str


@dataclass(frozen=True, slots=True)
class CaSummary:
    """The hub's certificate authority."""

    name: str = ""
    expires: str = ""
    rotation: str = ""
    next_step: str = ""
    fault: str = ""


@dataclass(frozen=True, slots=True)
class HubWarning:
    """Something that needs a person, and the silo or the job that it is about."""

    code: str
    text: str
    silo: str = ""
    job: str = ""


@dataclass(frozen=True, slots=True)
class HubSummary:
    """The result of `umbel hub status`."""

    operator: OperatorSummary
    ca: CaSummary
    backup: BackupSummary
    join_url: str
    silos: Mapping[str, int]
    jobs: Mapping[str, int]
    unchecked_jobs: Sequence[str]
    version_fault: str
    warnings: Sequence[HubWarning]


def summarize(seen: HubState) -> HubSummary:
    """Evaluates what was read. Pure."""
    return HubSummary(
        operator=OperatorSummary(_is_alive(seen), "" if seen.heartbeat is None else timestamp(seen.heartbeat)),
        ca=_summarize_ca(seen),
        backup=seen.backup,
        join_url=seen.join_url,
        silos=_count(silo_state(read_silo_status(silo).condition(READY)) for silo in seen.silos),
        jobs=_count(map(job_state, seen.jobs)),
        unchecked_jobs=seen.versions.unknown if seen.versions else (),
        version_fault=seen.versions.hub_fault if seen.versions else "",
        warnings=[*_hub_warnings(seen), *(warning for group in _warning_groups(seen) for warning in group)],
    )


def lines(seen: HubState) -> Iterator[str]:
    """Formats what was read. Pure."""
    summary = summarize(seen)
    yield f"operator   {_describe_operator(summary.operator, seen.now)}"
    yield f"CA         {_describe_ca(summary.ca)}"
    yield f"backup     {_describe_backup(summary.backup)}"
    yield f"joining    {summary.join_url or 'no join service; silos are added by `umbel silo add`'}"
    yield f"silos      {_describe_counts(summary.silos)}"
    yield f"jobs       {_describe_counts(summary.jobs)}"
    if summary.unchecked_jobs:
        yield f"versions   not checked for lack of a server's log: {named(summary.unchecked_jobs)}"
    if summary.version_fault:
        yield f"versions   {summary.version_fault}"
    for warning in warnings(seen):
        yield f"warning    {warning}"


def warnings(seen: HubState) -> Iterator[str]:
    """Yields the texts of the warnings, with at most `SHOWN` of each group."""
    yield from (warning.text for warning in _hub_warnings(seen))
    for group in _warning_groups(seen):
        yield from (warning.text for warning in group[:SHOWN])
        if len(group) > SHOWN:
            yield f"and {len(group) - SHOWN} more like the last"


def job_state(job: Object) -> str:
    return state_of(read_summary(job))


def _is_alive(seen: HubState) -> bool:
    return seen.heartbeat is not None and seen.now - seen.heartbeat <= DEAF_SECONDS


def _hub_warnings(seen: HubState) -> Iterator[HubWarning]:
    if not _is_alive(seen):
        text = "the operator is not sending heartbeats, so nothing is reconciled and no silo can join; check its log"
        yield HubWarning("OperatorSilent", text)
    if seen.keys is not None:
        ends = pki.expiry(seen.keys.bundle)
        if ends - seen.now < CA_WARNING_SECONDS:
            remedy = "`umbel hub ca rotate`" if seen.keys.phase == "Settled" else "its rotation is in progress"
            yield HubWarning("CaExpiring", f"the CA expires at {timestamp(ends)}: {remedy}")
    states = {silo_state(read_silo_status(silo).condition(READY)) for silo in seen.silos}
    if not seen.backup.time and states - {"Invited", INVITATION_EXPIRED}:
        risk = "the hub has no scheduled backup, so a lost cluster means a new invitation for every silo"
        remedy = "set backup.existingClaim in the hub's chart"
        if seen.backup.scheduled:
            remedy = "start a Job from the CronJob umbel-backup, and check its log"
        yield HubWarning("BackupMissing", f"{risk}; {remedy}")
    for text in seen.versions.mismatches if seen.versions else ():
        yield HubWarning(reasons.VERSION_MISMATCH, text)


def _warning_groups(seen: HubState) -> Iterator[list[HubWarning]]:
    """Yields the warnings about silos and jobs, grouped by kind."""
    reused, absent, troubled, overdue = [], [], [], []
    for silo in seen.silos:
        name = silo["metadata"]["name"]
        of_silo = read_silo_status(silo)
        if (token := of_silo.condition("TokenReused")).is_true:
            reused.append(HubWarning(token.type, f"silo {name}: {token.message}", silo=name))
        ready = of_silo.condition(READY)
        if silo_state(ready) in (UNKNOWN, INVITATION_EXPIRED):
            text = f"silo {name}: {ready.message or 'nothing is known of it'}"
            absent.append(HubWarning(ready.reason or UNKNOWN, text, silo=name))
    for job in seen.jobs:
        name = f"{job['metadata']['namespace']}/{job['metadata']['name']}"
        status = read_status(job)
        for found in _troubles(status):
            text = f"job {name}: {found.reason}: {found.message}"
            troubled.append(HubWarning(found.reason, text, silo=_find_awaited_silo(status, found), job=name))
        if _is_overdue(job, status, seen.now):
            overdue.append(HubWarning("Overdue", f"job {name}: started longer ago than its deadline allows", job=name))
    yield from (reused, absent, troubled, overdue)


def _find_awaited_silo(status: FederatedJobStatus, trouble: Condition) -> str:
    """Returns the silo whose approval the job waits for, if there is only one."""
    pending = [row.name for row in status.silos.rows if row.state == APPROVAL_PENDING]
    return pending[0] if trouble.reason == reasons.WAITING_FOR_APPROVAL and len(pending) == 1 else ""


def _is_overdue(job: Object, status: FederatedJobStatus, now: float) -> bool:
    limit = (job.get("spec") or {}).get("activeDeadlineSeconds")
    if not status.start_time or not limit or state_of(status) in (*job_states.ENDED, job_states.SUSPENDED):
        return False
    return bool(now > seconds(status.start_time) + limit)


def _troubles(status: FederatedJobStatus) -> Iterator[Condition]:
    for type_, bad in ((reasons.FAILED, "True"), (reasons.RECONCILED, "False"), (reasons.SPEC_ACCEPTED, "False")):
        if (condition := status.condition(type_)).status == bad:
            yield condition
    progressing = status.condition(reasons.PROGRESSING)
    if look_up_state(progressing.reason).concerns_hub:
        yield progressing
    for type_ in (reasons.SERVER_READY,) if status.only_queued else (reasons.SERVER_READY, reasons.SILOS_READY):
        condition = status.condition(type_)
        if condition.is_false and look_up_unready(condition.reason).concerns_hub:
            yield condition


def _describe_operator(operator: OperatorSummary, now: float) -> str:
    if not operator.heartbeat:
        return "has never run in this namespace"
    silent = max(0.0, now - seconds(operator.heartbeat))
    return f"alive, heard {silent:.0f} s ago" if operator.alive else f"silent since {operator.heartbeat}"


def _summarize_ca(seen: HubState) -> CaSummary:
    keys = seen.keys
    if keys is None:
        return CaSummary(fault=seen.fault)
    certificate = keys.ca().certificate
    return CaSummary(
        name=certificate.subject.rfc4514_string().removeprefix("CN="),
        expires=timestamp(certificate.not_valid_after_utc.timestamp()),
        rotation=keys.phase,
        next_step="" if keys.phase == "Settled" else timestamp(keys.since + keys.overlap),
    )


def _describe_ca(ca: CaSummary) -> str:
    if not ca.name:
        return ca.fault or f"none yet (Secret {CA_SECRET}): the operator creates it"
    text = f"{ca.name}, until {ca.expires}"
    return f"{text}; rotation: {ca.rotation}, next step at {ca.next_step}" if ca.next_step else text


def _describe_backup(backup: BackupSummary) -> str:
    if not backup.scheduled:
        return "not scheduled"
    return f"newest from {backup.time}" if backup.time else "scheduled, but none was made yet"


def _count(states: Iterable[str]) -> dict[str, int]:
    return dict(sorted(Counter(states).items()))


def _describe_counts(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{number} {name}" for name, number in counts.items()) or "none"
