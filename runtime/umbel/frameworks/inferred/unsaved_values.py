"""Names the values that a training changes and that Umbel does not carry over rounds.

They may be only for a log, so the script is not refused.
"""

import contextlib
from collections.abc import Callable, Iterator, Mapping

from umbel.frameworks.inferred.attributes import NUMBERS
from umbel.sdk.context import Context, call_of
from umbel.sdk.reported_metrics import Remark

SHARED = "a restart resets and the silos of a simulation share"


def numbers_of(owner: object, prefix: str) -> dict[str, str]:
    """Returns the numeric attributes, other than flags. They are texts, so that a NaN equals itself."""
    held = vars(owner).items()
    return {f"{prefix}.{name}": repr(it) for name, it in held if issubclass(type(it), NUMBERS) and type(it) is not bool}


@contextlib.contextmanager
def noticing(read: Callable[[], Mapping[str, object]], fate: str, remedy: str, ctx: Context) -> Iterator[None]:
    """Gives a notice if the block changes a value of ``read()``. ``remedy`` may have a field for its ``name``."""
    before = read()
    yield
    names = [name for name, value in read().items() if before.get(name, value) != value]
    if names:
        text = f"the training has changed {', '.join(names[:4])}, which {fate}; if the training depends on it, "
        remark = Remark(f"variable {names[0]}", text + remedy.format(name=names[0]))
        if remark not in call_of(ctx).report.remarks:
            call_of(ctx).report.add(remark)
