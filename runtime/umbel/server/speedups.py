"""Lets a server use the memory beyond its need: for fused loops, more uploads at a time, and larger windows."""

from umbel.fused.compiler import compile_in_background
from umbel.job import FederatedJob
from umbel.sizing import machine
from umbel.sizing.job import server_demand, server_limit
from umbel.sizing.spare_memory import SpareMemory, divide_spare_memory
from umbel.tensors.layout import Layout


def use_spare_memory(job: FederatedJob, layout: Layout, *, beside_silos: bool) -> SpareMemory:
    """Starts compiling the fused loops, and returns the sizes for the transfers.

    The server's memory limit is its container's limit, or else the limit in the manifest.

    Args:
        beside_silos: Whether `umbel run` started the server, so that the silos share any memory limit with it.
    """
    installed = machine.installed_memory()
    limit = machine.container_limit()
    if limit >= installed and "memory" in job.spec.server.resources.limits:
        limit = server_limit(job)
    is_own = limit < installed and not beside_silos
    if not is_own:
        limit = min(installed, machine.container_limit())
    spare = divide_spare_memory(server_demand(job, layout), limit, is_own=is_own)
    if spare.kernels:
        compile_in_background(spare.kernels)
    return spare
