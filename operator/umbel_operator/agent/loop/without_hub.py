"""Applies the silo's policy to running clients as long as an agent that has just started cannot reach its hub.

The agent normally reads each client's settings from the hub. Until the hub answers, it uses the requests that are
stored in the silo, which exist if the administrator approves clients. So a denial and a stricter site file count
although the hub is unreachable.
"""

import asyncio
import contextlib
import time

from umbel_operator.agent.approvals.raised_deadline import rule_on
from umbel_operator.agent.decisions.reconcile import plan_stop
from umbel_operator.agent.loop.worker import AgentContext
from umbel_operator.agent.values.backend_error import BackendError
from umbel_operator.agent.values.request import ApprovalRequest, client_of
from umbel_operator.service import logs

UNANSWERED_SECONDS = 30.0  # the hub counts as unreachable after this time without an answer
POLL_SECONDS = 10.0


async def apply_policy(context: AgentContext, listed: asyncio.Event) -> None:
    """Runs until ``listed`` is set, which means that the hub has listed all its clients."""
    unchecked: set[str] = set()  # the clients without a stored request; each is logged once
    await _wait(listed, UNANSWERED_SECONDS)
    while not listed.is_set():
        with contextlib.suppress(BackendError):  # it was logged, and the next look tries again
            await context.approvals.wait_for_answers()
            for name in await context.backend.known():
                request = context.approvals.request(name)
                if request:
                    with contextlib.suppress(BackendError):  # the trouble may be this client's alone
                        await _stop_if_refused(context, request)
                elif name not in unchecked:
                    unchecked.add(name)
                    logs.warning("still running; the policy will be applied as soon as the hub responds", client=name)
        await _wait(listed, POLL_SECONDS)


async def _stop_if_refused(context: AgentContext, request: ApprovalRequest) -> None:
    """Stops the client if it may not run. Its state stays."""
    site = context.site
    client = client_of(request, site.silo)
    managed = await context.backend.observe(request.name, client, site)
    _, ruling = await rule_on(
        client,
        site,
        queue=context.approvals,
        record=context.record,
        first_started=managed.first_started,
        now=time.time(),
    )
    decision = ruling.decision
    if decision.allowed:
        return
    plan = plan_stop(managed)
    if plan.actions:
        logs.warning("stopped while the hub is unreachable", client=request.name, reason=decision.reason)
        await context.backend.execute(plan)


async def _wait(event: asyncio.Event, seconds: float) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await event.wait()
