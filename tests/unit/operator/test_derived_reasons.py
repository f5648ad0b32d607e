"""The groups of reasons that follow from the rows of the tables."""

from umbel.status import job_reasons
from umbel_operator.agent.decisions.policy import TO_BE_ASKED
from umbel_operator.api import evictions
from umbel_operator.hub.status.progressing import KEPT_OUT


def test_every_eviction_is_a_wait_or_the_fault_of_the_pod() -> None:
    assert set(evictions.WAITS) >= {"NodeDrained", "Preempted", "NodeFailed", "NodePressure", "WaitingForNode"}
    assert set(evictions.WAITS) >= {*evictions.BY_KUBELET.values(), *evictions.BY_CONDITION.values()}
    assert set(evictions.OWN_USE) == {"EvictedForMemory", "EvictedForDisk"}


def test_a_job_is_stopped_on_purpose_only_while_it_waits_in_line() -> None:
    """These reasons silence the alerts about the job's server and clients."""
    assert set(job_reasons.WAITS) == {"WaitingForApproval", "WaitingForTurn"}


def test_no_refusal_of_the_site_file_is_left_to_the_administrator() -> None:
    assert set(TO_BE_ASKED) == {"PolicyAllows", "ApprovalPending", "ApprovalOutdated", "Denied"}


def test_what_the_hub_decides_is_no_refusal_of_a_silo() -> None:
    assert set(KEPT_OUT) >= {"SiloSuspended", "NotAdmitted", "StateLost"}
