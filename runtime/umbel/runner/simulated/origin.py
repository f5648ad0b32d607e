"""Notes how a simulation makes its models, for their records."""

from dataclasses import replace

from umbel.algorithms import create
from umbel.client.initial import list_modules
from umbel.common.contracts.job_code import main_digests
from umbel.provenance.origin import SIMULATION, Origin, start_origin, write_origin
from umbel.runner.directory import RunDirectory
from umbel.runner.reporting import simulated
from umbel.simulation.clients import Clients


def start_simulation_origin(run: RunDirectory, clients: Clients, *, has_rounds: bool) -> Origin:
    """Returns the origin, and stores it, so that a later release that resumes the simulation knows of this one."""
    plan = clients.plan
    settings = dict(simulated(plan)) | ({"baseline": plan.baseline} if plan.baseline else {})
    algorithm = create(clients.job.algorithm, clients.job.parameters) if clients.job.algorithm else None
    origin = start_origin(run.server_state, plan.job, run.facts.uid, SIMULATION, has_rounds=has_rounds)
    origin = replace(origin, simulation=settings, personal_models=getattr(algorithm, "is_personal", False))
    reference = plan.job.spec.app.reference
    paths = [run.facts.source]
    origin = replace(
        origin, code=main_digests(reference, paths, list_modules(clients.plan.script_imports, reference, paths))
    )
    write_origin(run.server_state, origin)
    return origin
