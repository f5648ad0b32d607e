"""Checks a simulation before its first round.

These checks are not part of `prepare`, because a report is written from the same settings, also on a machine that has
neither the data nor the memory.
"""

import os
import re
import resource
from pathlib import Path

from umbel.errors import CliError
from umbel.manifest.errors import nearest
from umbel.manifest.strategies import SINGLE_UPDATES
from umbel.report.units import in_bytes
from umbel.runner import datasets
from umbel.runner.planning.option_checks import check_readable
from umbel.runner.planning.pool_size import check_population
from umbel.simulation.settings import CENTRAL, CLIENT, SimulationPlan
from umbel.sizing.job import PAIR_BYTES
from umbel.sizing.machine import container_limit


def check_plan(plan: SimulationPlan, *, local: bool = True) -> None:
    """Checks that the plan can be simulated.

    Args:
        local: Whether the clients run on this machine, which must then have their data.

    Raises:
        CliError: The plan cannot be simulated.
    """
    spec = plan.job.spec
    if spec.continue_from is not None:
        raise CliError("spec.continueFrom: is only supported on a cluster; remove it, or start from spec.model.initial")
    if spec.evaluation.every_rounds:
        least = spec.least_cohort
        if plan.evaluators < least:
            fault = f"{plan.evaluators} is less than spec.privacy.minCohort ({least}), so no metric would be released"
            raise CliError(f"evaluators: {fault}; use at least {least}, and `test` for one central test set")
    if plan.given_data:
        datasets.check_read(plan.job)
    check_population(plan.job, plan.population, plan.device.drop_out)
    _check_test_set(plan)
    _check_device_speed(plan)
    for name, path in (plan.settings.data or {}).items():
        paths = _paths(plan, name, path)
        for data_path in paths if local else ():
            check_readable({name: data_path}, "data")


def _check_test_set(plan: SimulationPlan) -> None:
    spec = plan.job.spec
    if plan.settings.test and not spec.evaluation.every_rounds:
        raise CliError("test: is set, but spec.evaluation.everyRounds is 0; increase everyRounds, or remove test")
    if plan.settings.test and spec.model.local_parameters:
        raise CliError("test: needs a whole global model, but spec.model.localParameters is set; remove one of them")


def _check_device_speed(plan: SimulationPlan) -> None:
    device = plan.device
    if device.examples is None:
        if device.epochs is not None:
            raise CliError("device.epochs: has no effect without device.examples; set both, or neither")
        return
    if not plan.typical_seconds:
        raise CliError("device.examples: has no effect without device.seconds or device.trace; set one of them")
    clients = plan.names or [plan.name(0)]
    if plan.baseline == "central":
        clients = [CENTRAL]
    for name in clients:
        epochs = plan.epochs(name)
        if not isinstance(epochs, int | float) or epochs <= 0:
            fault = f"spec.app.config has no positive number under {device.epochs or 'epochs'!r}"
            raise CliError(f"device.epochs: {fault}; set it to the key that contains the number of local epochs")


def _paths(plan: SimulationPlan, name: str, path: str) -> list[Path]:
    """Returns the paths of an entry in ``data``; for a pattern, the first and the last client's. Raises CliError."""
    settings = plan.settings
    if not plan.silos and name == settings.dataset:
        paths = [plan.dataset_for(plan.name(n)).path for n in (0, plan.population - 1)]
        return [path for path in paths if path]
    client_datasets = plan.silos.values() or [settings.dataset]
    known = [dataset for dataset in (*client_datasets, settings.central, settings.test) if dataset]
    with_any_number = re.escape(plan.dataset).replace(re.escape(CLIENT), "[1-9][0-9]*")
    is_of_numbered_client = not plan.silos and re.fullmatch(with_any_number, name)
    if name not in known and not is_of_numbered_client:
        raise CliError(f"data {name}={path}: no client has a dataset named {name!r}; {nearest(name, known)}")
    return [Path(path)]


def check_memory(plan: SimulationPlan, update_bytes: int) -> None:
    """Checks that there is enough memory for a strategy that keeps every update of a round.

    Raises:
        CliError: The updates do not fit into memory.
    """
    strategy = plan.job.spec.strategy
    cohort = plan.job.spec.rounds.updates or 0
    if plan.baseline or strategy.name not in SINGLE_UPDATES:
        return
    needed = cohort * update_bytes
    if "faulty" in strategy.parameters:  # Krum and its kind also keep the distance of each pair of updates
        needed += PAIR_BYTES * cohort**2
    limit = memory_limit()
    if needed > limit:
        fault = f"{strategy.name} needs {in_bytes(needed)} of memory for {cohort:,} updates a round"
        raise CliError(f"cohort: {fault}, but this process is limited to {in_bytes(limit)}; use a smaller cohort")


def memory_limit() -> int:
    """Returns the least of the machine's memory, the container's limit and ``ulimit -v``, in bytes."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"), resource.getrlimit(resource.RLIMIT_AS)[0]]
    return int(min(limit for limit in (*limits, container_limit()) if limit > 0))
