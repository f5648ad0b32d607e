"""Explains why a silo's work was lost and what would prevent it, for its log and the console of `umbel run`."""

from umbel.wire import umbel_pb2 as pb

REMEDIES: dict[int, str] = {
    pb.NOT_FINITE: "it contains NaN or infinite values; lower the learning rate of the client's code",
    pb.PARTIAL_REFUSED: (
        "it is unfinished work, which spec.rounds.partialUpdates does not allow; raise rounds.timeoutSeconds"
    ),
    pb.STRATEGY_REFUSED: (
        "the job's strategy does not accept it; FedNova needs `ctx.steps`, and q-FedAvg needs a non-negative loss"
    ),
    pb.OTHER_COLUMNS: "its columns are in a different order than the other devices'; list them in spec.data.features",
    pb.BAD_EXAMPLES: "it counts more examples than spec.limits.maxExamples, or none; correct the count or the limit",
}


def too_slow(task: pb.Task, *, fetching: bool = False, done: bool = False) -> str:
    """Explains that a task has missed its deadline, and which setting to change.

    Args:
        fetching: Whether the model was still being downloaded.
        done: Whether the work was finished, and its result was still being sent.
    """
    seconds = f"{task.seconds_left:.0f}" if task.seconds_left >= 1 else f"{task.seconds_left:.1g}"
    timeout = f"{'evaluation' if task.phase == pb.EVALUATE else 'rounds'}.timeoutSeconds"
    if fetching:
        return f"the model's download did not finish in {seconds} s: raise {timeout}, or set spec.compression"
    if task.phase == pb.EVALUATE:
        return f"the evaluation did not finish in {seconds} s: raise {timeout}"
    if done:
        remedy = f"raise {timeout} and rounds.graceSeconds, or set spec.compression"
        return f"trained, but the upload did not finish in {seconds} s: {remedy}"
    return f"not done in {seconds} s: raise {timeout}"


def refused(reason: int, max_abs: float) -> str:
    """Returns the protocol's name for the reason of a rejection, with a remedy.

    Args:
        max_abs: The job's spec.limits.maxAbs, or 0 if the server has not sent it.
    """
    name = pb.RejectReason.Name(reason) if reason in pb.RejectReason.values() else str(reason)
    remedy = REMEDIES.get(reason, "")
    if reason == pb.OUT_OF_RANGE:
        limit = f"spec.limits.maxAbs {max_abs:g}" if max_abs else "spec.limits.maxAbs"
        remedy = f"it has values beyond {limit}; lower the learning rate of the client's code, or raise that limit"
    return f"{name}: {remedy}" if remedy else name


def too_few_for_results(least: int) -> str:
    return (
        f"its evaluation is excluded, since results by silo need at least {least} held-out examples "
        "(spec.privacy.minExamples); hold out more examples"
    )
