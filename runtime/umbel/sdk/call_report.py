"""What an adapter or a script has to say about one call of the user's code, beside the call's result."""

from umbel.common.contracts.closing_round import ClosingUpdate
from umbel.sdk.reported_metrics import Remark


class CallReport:
    """The findings of one call. The adapter writes them, and `umbel.core.caller` reads them when the call has returned.

    Most calls have none. A simulation makes thousands of calls in a second, so the defaults stay with the class.
    """

    remarks: tuple[Remark, ...] = ()  # notices for the silo's own people
    columns: tuple[str, ...] = ()  # the names of the inputs that an adapter has seen the model get
    optimizers_idle: bool = False  # an adapter has watched the optimizers, and none has made a step
    resumed: bool = False  # the job's script has resumed from a checkpoint
    closing: ClosingUpdate | None = None  # the job's script has sent its weights after its loop
    lost_rounds: int = 0  # see `umbel.rounds.events.UpdateArrived`

    def add(self, *remarks: Remark) -> None:
        self.remarks += remarks
