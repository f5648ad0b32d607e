"""Finds a script that validates other weights than the job's model, such as its own EMA.

A throwaway process of the script trains briefly, and then gets a global model that is all NaN. The loss of that model
is not finite, or its validation fails. A finite loss may still be a constant, or an error rate, so the round is done
once more. If the loss has then changed, it follows the silo's own training.
"""

import math
import time
from collections.abc import Sequence

from umbel.common.contracts import failure_codes
from umbel.sdk.api import Unsupported, WrongResult
from umbel.sdk.step_counter import TRIAL_STEPS, StepCounter

STOP_SECONDS = 60.0  # after which a training is told to stop
KILL_SECONDS = 120.0  # for each call
ROUNDS = 2


def make_timed_counter() -> StepCounter:
    """Returns the counter for one round in a simulation, where no other process ends a call that takes too long."""
    end = time.monotonic() + KILL_SECONDS

    def raise_if_late() -> bool:
        if time.monotonic() > end:
            raise Unsupported("the probe has taken too long")
        return False

    return StepCounter(is_time_up=raise_if_late, most_steps=TRIAL_STEPS)


def needs_another_round(losses: Sequence[float]) -> bool:
    return len(losses) < ROUNDS and all(map(math.isfinite, losses))


def check_losses(losses: Sequence[float]) -> None:
    """Raises WrongResult if these losses of a model of NaN show that the script validates other weights."""
    if all(map(math.isfinite, losses)) and len(set(losses)) > 1:
        raise WrongResult(failure_codes.OTHER_WEIGHTS_VALIDATED, "the loss does not depend on the global model")
