"""Makes the context of a call as a job would, for tests that call a client directly."""

from dataclasses import fields
from typing import Any

from umbel.sdk.call import Call
from umbel.sdk.context import Context, changed
from umbel.sdk.step_counter import StepCounter


def make_context(**settings: Any) -> Context:
    """``settings`` has fields of `Context` and of `Call`."""
    internal = {field.name: settings.pop(field.name) for field in fields(Call) if field.name in settings}
    return changed(Context(**settings), Call(**internal))


def end_time(counter: StepCounter) -> None:
    """Tells a training that its round is about to close."""
    counter.is_time_up = lambda: True
