"""Decides whether a client is to run, and whether its final model has been kept. Pure."""

import re
from dataclasses import dataclass

from umbel.common.contracts.client_pause import PAUSED_KEY
from umbel.status import reasons
from umbel_operator.agent.decisions import terms as job_terms
from umbel_operator.agent.values.client_records import parse_object
from umbel_operator.agent.values.federatedclient import FederatedClient
from umbel_operator.agent.values.plan import Clocks
from umbel_operator.api.conditions import Condition

FINISHED = "Finished"
MODEL_KEPT = "ModelKept"
ENDED = "Ended"  # a job with a program leaves no model in the silo
NO_MODEL = "NoModel"
NOT_YET = "NotYet"
# This does not follow the round's timeout. The hub says Finished only once its server has left or this silo has the
# model, so a client needs this time only to end and to report.
END_SECONDS = 60.0


@dataclass(frozen=True, slots=True)
class ClientStage:
    """The stage of a client's lifecycle.

    Attributes:
        runs: Whether the client should keep running, or be started.
        again: Seconds after which the stage may change without any event.
    """

    runs: bool
    finished: Condition
    final_round: int | None
    again: float | None = None


def client_stage(
    client: FederatedClient, observed_round: int | None, clocks: Clocks, *, runs: bool, code_failed: bool = False
) -> ClientStage:
    """Returns whether the client should run, and its Finished condition.

    Args:
        observed_round: The round of the final model, as the client has reported it.
        runs: Whether a client is running, and so may still fetch the final model.
        code_failed: Whether the client has ended without a model, because the user's code failed in its last task.
    """
    reported_to_hub = client.status.get("finalModel")
    round_ = observed_round
    if round_ is None and reported_to_hub:
        round_ = reported_to_hub["round"]
    finished = _finished_condition(round_)
    if client.desired == "Suspended":
        return ClientStage(False, finished, round_)
    if client.desired == "Running":
        return ClientStage(True, finished, round_)
    if client.terms and job_terms.read(client.terms).program:
        return ClientStage(False, Condition(FINISHED, "True", ENDED, "the job's results are at the hub"), None)
    if round_ is not None:
        # The client is removed only after the hub knows the round, because it could not be asked again.
        return ClientStage(not reported_to_hub, finished, round_, None if reported_to_hub else 0.0)
    if code_failed or client.condition(FINISHED).get("reason") == reasons.CODE_FAILED:
        message = (
            "the client's code raised an exception or returned a value that cannot be sent; see the client's log, or "
            "notices.jsonl in its state"
        )
        return ClientStage(False, Condition(FINISHED, "False", reasons.CODE_FAILED, message), None)
    seconds_since_end = 0.0 if clocks.finished_since is None else clocks.now - clocks.finished_since
    seconds_left = END_SECONDS - seconds_since_end
    if seconds_left <= 0 or not runs or client.condition(FINISHED).get("reason") == NO_MODEL:
        return ClientStage(False, Condition(FINISHED, "False", NO_MODEL, "it was unreachable at the end"), None)
    return ClientStage(True, finished, None, seconds_left)


def final_of(message: str) -> int | None:
    """Reads the round of the final model from the message that a client leaves when it ends (`umbel client --pod`,
    `--report`)."""
    round_ = parse_object(message).get("final")
    return round_ if isinstance(round_, int) and not isinstance(round_, bool) and 0 <= round_ <= 10**9 else None


def code_failed(message: str) -> bool:
    """Whether a client's last message says that the user's code has failed."""
    content = parse_object(message)
    return content.get("codeFailed") is True and content.get("final") is None


def says_paused(message: str) -> bool:
    """Whether a client's last message says that it has paused."""
    return parse_object(message).get(PAUSED_KEY) is True


def rounds_sent(message: str) -> str | None:
    """Reads from a client's last message for which rounds it has sent an update."""
    return _valid_rounds(parse_object(message).get("sent"))


def rounds_so_far(message: str) -> str | None:
    """Like `rounds_sent`, for the message of a client that was stopped or killed before the job's end."""
    return _valid_rounds(parse_object(message).get("sentSoFar"))


def settings_to_raise(message: str) -> str:
    """Reads the message of a client whose job does not fit. Returns, for example, "state.size in the site file to 3Gi",
    or "" for any other message."""
    needs = parse_object(message).get("needs")
    settings = {"memory": "spec.silos[].resources.limits.memory", "volume": "state.size in the site file"}
    return " and ".join(
        f"{setting} to {needs[name]}"
        for name, setting in settings.items()
        if isinstance(needs, dict) and re.fullmatch("[0-9]{1,6}Gi", str(needs.get(name)))
    )


def _valid_rounds(rounds: object) -> str | None:
    return rounds if isinstance(rounds, str) and re.fullmatch(r"([0-9]{1,9} of )?[0-9,-]{0,2000}", rounds) else None


def _finished_condition(round_: int | None) -> Condition:
    if round_ is not None:
        return Condition(FINISHED, "True", MODEL_KEPT, f"the final model, of round {round_}, is in the state volume")
    return Condition(FINISHED, "False", NOT_YET, "the job has not ended")
