"""The state of a job, and the rows that explain it."""

from umbel.status.job_reasons import look_up_failure, look_up_state, look_up_unready
from umbel.status.job_rows import FOLLOW
from umbel_operator.api.stored_status import state_condition, state_of

__all__ = ["FOLLOW", "look_up_failure", "look_up_state", "look_up_unready", "state_condition", "state_of"]
