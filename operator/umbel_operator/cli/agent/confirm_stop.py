"""Makes a command that withdraws approvals return only when their clients have ended."""

import time
from collections.abc import Sequence

import click

from umbel.common.contracts import exit_codes
from umbel.errors import CliError
from umbel_operator.agent.maintenance import stopping
from umbel_operator.agent.values.backend_error import BackendError
from umbel_operator.agent.values.request import ApprovalRequest
from umbel_operator.cli.agent.agent_state import AgentState

NOT_CONFIRMED = (
    "the stop cannot be confirmed, since you may not list pods and Deployments. The agent stops the client; if the "
    "agent is down, the client keeps running until the cluster's administrator runs `umbel agent deny`"
)
REMEDY = (
    "unless somebody has approved it since, look for the cause with `umbel agent check` and in the agent's log, or "
    "stop the agent if it hangs. Then run `umbel agent deny` again"
)


def confirm_stop(requests: Sequence[ApprovalRequest], state: AgentState, timeout: float | None = None) -> int:
    """Returns the exit code."""
    names = [request.name for request in requests]
    deadline = time.monotonic() + (stopping.usual_timeout(state.site) if timeout is None else timeout)

    try:
        still_running = state.act(lambda workloads: workloads.stop_clients(requests, deadline))
    except (BackendError, CliError) as error:
        still_running = [f"the client of {', '.join(names)} ({error})"]
    if still_running is None:
        click.echo(f"umbel: your answer is recorded, but {NOT_CONFIRMED}", err=True)
    elif still_running:
        click.echo(
            f"umbel: your answer is recorded, but the following may still be running: {'; '.join(still_running)}; "
            f"{REMEDY}",
            err=True,
        )
        return exit_codes.FAILED
    return exit_codes.DONE
