"""Compares a job's needs with its manifest, or with the machine of its server, and names the settings to raise."""

import math
from collections.abc import Iterator

from umbel.errors import UmbelError
from umbel.job import FederatedJob
from umbel.manifest.checks.compatibility import CONFLICTS
from umbel.manifest.checks.compatibility import SPOOL as SPOOL_SETTING
from umbel.manifest.checks.privacy_conflicts import EXCLUSIONS
from umbel.manifest.fields.kubernetes import SILO_MEMORY, SILO_VOLUME, Resources
from umbel.manifest.fields.quantity import parse
from umbel.manifest.resolve import longest_evaluation_seconds, longest_round_seconds
from umbel.sizing import machine, silo
from umbel.sizing.job import JobNeeds, Transfers, job_needs, memory_limit, most_ranks, ranks_in
from umbel.sizing.job import server_limit as server_limit
from umbel.tensors.layout import Layout

MEMORY_SETTING = "spec.server.resources.limits.memory"
VOLUME_SETTING = "spec.server.checkpoint.size"
SPOOL = ", or see docs/train/large-models.md for spec.server.spool"


class ServerTooSmall(UmbelError):
    """The error that a job cannot fit into its server's memory or volume."""


def resource_warnings(job: FederatedJob, needs: JobNeeds) -> list[str]:
    """Returns a line for each resource that would be too small on a cluster whose sites use the defaults."""
    spec = job.spec
    shortfalls = _server_shortfalls(job, needs, server_limit(job), int(parse(spec.server.checkpoint.size)))
    if not spec.pool:
        selected = spec.silo_selector.resources if spec.silo_selector else None
        resources = [one.resources for one in spec.silos] or [selected or Resources()]
        lowest = min(memory_limit(one, SILO_MEMORY) for one in resources if ranks_in(one) == most_ranks(job))
        shortfalls.append(needs.silo.memory.shortfall(silo.MEMORY_SETTING, lowest))
        volume = needs.silo.volume
        setting = f"{silo.VOLUME_SETTING}, if it is not set"
        if spec.app.script:
            volume = silo.with_checkpoints(volume, needs.trainer_checkpoint)
            setting += " (assuming the checkpoints of a trainer with AdamW)"
        shortfalls.append(volume.shortfall(setting, int(parse(SILO_VOLUME))))
    return [line for line in shortfalls if line]


def timeout_warnings(job: FederatedJob, transfers: Transfers, link: float) -> Iterator[str]:
    """Yields a line for each timeout that the transfers alone would use up, at ``link`` bytes per second."""
    rounds = job.spec.rounds
    evaluation = job.spec.evaluation
    training = transfers.seconds(link) if rounds.total else 0
    first_training = training + transfers.first_extra / link if rounds.total else 0
    fewest_rounds = 1 if job.spec.is_uncapped else rounds.total
    evaluating = transfers.exact / link if evaluation.every_rounds else 0
    for setting, allowed, needed, work in (
        ("spec.rounds.timeoutSeconds", longest_round_seconds(job.spec), first_training, "training"),
        ("spec.evaluation.timeoutSeconds", longest_evaluation_seconds(job.spec), evaluating, "evaluating"),
        ("spec.activeDeadlineSeconds", job.spec.active_deadline_seconds, fewest_rounds * training, "all training"),
    ):
        if needed >= allowed:
            fault = f"{allowed} s is not enough for the transfers at {8 * link / 1e6:g} Mbit/s"
            yield f"{setting}: {fault}; set it to {math.ceil(needed)} plus the time for {work}"


def check_server(job: FederatedJob, layout: Layout, space: float) -> str:
    """Compares a new job's needs with this machine. Returns a warning if the job may not fit, otherwise "".

    Args:
        space: The free bytes on the server's volume.

    Raises:
        ServerTooSmall: The job cannot fit.
    """
    if layout.nbytes < machine.SMALL_MODEL_BYTES and not job.spec.pool:
        return ""
    needs = job_needs(job, layout)
    memory = machine.memory_with_swap()
    message = ". ".join(filter(None, _server_shortfalls(job, needs, memory, space)))
    if needs.server_memory.least > memory or needs.server_volume.least > space:
        raise ServerTooSmall(f"{message}. Without Kubernetes, the server's machine must have that much")
    return message


def advise_server_memory(job: FederatedJob, layout: Layout) -> str:
    """Returns the memory limit that this server should have, such as ``12Gi``, or "" if it has enough."""
    need = job_needs(job, layout).server_memory
    return need.advised if need.required > machine.memory_with_swap() else ""


def _server_shortfalls(job: FederatedJob, needs: JobNeeds, memory: float, space: float) -> list[str]:
    of_memory = needs.server_memory.shortfall(MEMORY_SETTING, memory)
    if of_memory and _could_add_spool(job):
        of_memory += SPOOL
    return [of_memory, needs.server_volume.shortfall(VOLUME_SETTING, space)]


def _could_add_spool(job: FederatedJob) -> bool:
    """Whether the job has no spool, and nothing that is incompatible with one."""
    spec = job.spec
    excluding = [rule.setting for rule in EXCLUSIONS if rule.protection is SPOOL_SETTING]
    excluding += [rule.protection for rule in EXCLUSIONS if rule.setting is SPOOL_SETTING]
    strategies = [name for conflict in CONFLICTS if conflict.setting is SPOOL_SETTING for name in conflict.strategies]
    is_excluded = spec.strategy.name in strategies or any(setting.holds(spec) for setting in excluding)
    return not (is_excluded or SPOOL_SETTING.holds(spec))
