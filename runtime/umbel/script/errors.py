"""The errors for a script that uses `umbel.script` wrongly."""

from umbel.sdk.api import Unsuitable, WrongResult

TRAIN_FROZEN = (
    "To train the weight starting from this job's model, export the model with `umbel export`, and load it in the "
    "script of a new job without send_frozen=False"
)


class ScriptError(Unsuitable):
    """The script cannot be federated as it is written. Its silo adds the script's line to the text."""


class CodedScriptError(WrongResult, ScriptError):
    """A `ScriptError` with a failure code."""


class FrozenChanged(ScriptError):
    """A weight that ``send_frozen=False`` keeps in the silo is no longer frozen, or has other values.

    Attributes:
        has_other_values: Whether it is the latter. Rounds that are committed may then have used these values.
    """

    def __init__(self, name: str, *, has_other_values: bool) -> None:
        change = "has changed" if has_other_values else "has been unfrozen"
        super().__init__(
            f"the frozen weight {name!r} {change}, but send_frozen=False keeps it in the silo; freeze only the weights "
            f"that never change, in a new job. {TRAIN_FROZEN}"
        )
        self.has_other_values = has_other_values
