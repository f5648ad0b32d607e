"""Limits how long a client may run in this silo, by `policy.maxSeconds` of the site file. Pure.

The job's own time limit is set by the hub. This one uses the silo's clock. It starts with the client's first start
here, and does not stop while the client is suspended or waits for its next start.
"""

from dataclasses import dataclass, replace

from umbel.status import reasons
from umbel_operator.agent.decisions.policy import Decision
from umbel_operator.agent.settings.site import Policy
from umbel_operator.agent.values.federatedclient import FederatedClient


@dataclass(frozen=True, slots=True)
class EarlierDeadline(Decision):
    """The decision that a client may run for ``deadline`` seconds, but not for as long as the hub now asks.

    See `approvals/raised_deadline.py`.

    Attributes:
        refusal: The reason why the longer deadline is refused.
    """

    deadline: int = 0
    refusal: str = reasons.APPROVAL_OUTDATED

    @property
    def message(self) -> str:
        return f"the client is limited to {self.deadline} s of activity: {reasons.look_up(self.refusal).message}"


def seconds_left(policy: Policy, begun: float | None, now: float) -> float | None:
    """Returns how many seconds the client may still run (at least 0), or None without a limit.

    Args:
        begun: The time of the client's first start, or None before that start.
    """
    if policy.max_seconds is None:
        return None
    return max(0.0, policy.max_seconds - (now - begun if begun is not None else 0.0))


def within_time_limit(
    client: FederatedClient, decision: Decision, policy: Policy, begun: float | None, now: float
) -> Decision:
    """Applies the time limit to a decision of the policy. A client whose job has ended may still fetch the final
    model."""
    remaining = seconds_left(policy, begun, now)
    if not decision.allowed or remaining is None or begun is None or client.desired == "Finished":
        return decision
    if remaining <= 0:
        return Decision(reasons.TIME_USED_UP, f"{policy.max_seconds} s since its first start here")
    return replace(decision, again=remaining)
