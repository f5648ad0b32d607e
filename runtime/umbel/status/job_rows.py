"""What a row in the table of a job's reasons consists of. The rows are in `umbel.status.job_reasons`.

Each row has the reason's ``name``, its ``meaning`` as Markdown for the manual, and the ``advice`` of `umbel status`, in
which ``{job}`` stands for the job's name. The defaults apply to a reason of another release.
"""

from typing import Final, NamedTuple

FOLLOW: Final = "umbel status {job} --wait follows the job to its end"
CORRECT: Final = (
    "umbel logs {job} shows the server's log; correct the job, then run `umbel submit` again, or delete it and apply "
    "it again"
)


class StateRow(NamedTuple):
    """A reason of Progressing.

    Attributes:
        waits_for: The dashboard's words for what keeps rounds from opening or ending. A reason that has them is a label
            of ``fl_federatedjob_waiting``.
        is_normal_wait: The wait is no fault, and the dashboards show it in place of the job's phase.
        has_alert: UmbelWaitingForSilos fires if the wait lasts.
        is_in_line: Nothing of the job runs, on purpose. Admitted, ServerReady and SilosReady have the same reason.
        is_start: Every job passes through it, so `umbel submit` mentions it only if it lasts.
        is_in_round: A round is open.
        is_held: No round can open without a further step of the operator, so an outdated status hides no round.
        concerns_hub: `umbel hub status` warns of it.
    """

    name: str
    meaning: str = ""
    advice: str = FOLLOW
    waits_for: str = ""
    is_normal_wait: bool = False
    has_alert: bool = False
    is_in_line: bool = False
    is_start: bool = False
    is_in_round: bool = False
    is_held: bool = False
    concerns_hub: bool = False


class ServerRow(NamedTuple):
    """A reason of ServerReady.

    Attributes:
        concerns_author: `umbel status` warns of it, and the operator records an Event when it begins.
        concerns_hub: `umbel hub status` warns of it.
    """

    name: str
    meaning: str = ""
    advice: str = "the job needs its server first; kubectl describe pod {job}-server-0 shows the cause"
    concerns_author: bool = True
    concerns_hub: bool = True


class EndRow(NamedTuple):
    """A reason of Complete or Failed.

    Attributes:
        can_fail: A job can be Failed for this reason, which is thus a label of ``fl_federatedjob_failed``.
        is_worth_continuing: The finished rounds are not at fault.
        may_precede_server: The job may never have had a server, and thus has no files.
        is_misconfiguration: `umbel run` ends with it as with a fault on its command line.
        is_from_operator: Only the operator gives this reason, so no server hands a model to the silos.
    """

    name: str
    meaning: str = ""
    advice: str = CORRECT
    can_fail: bool = True
    is_worth_continuing: bool = False
    may_precede_server: bool = False
    is_misconfiguration: bool = False
    is_from_operator: bool = False
