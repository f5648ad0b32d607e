"""Matches the objects of a resumed script with those that its checkpoint has from ``keep``.

A corrected script may have added objects to ``keep``. It may also have removed an optimizer or a scheduler, which is
then among the found objects.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from umbel.common.contracts import failure_codes
from umbel.script.errors import CodedScriptError
from umbel.script.found_objects import NOT_HERE
from umbel.script.keep_check import contains, is_optimizer, is_scheduler
from umbel.script.made_objects import is_transformer

# These have the state of the object that they wrap.
WRAPPERS = {"AcceleratedOptimizer": is_optimizer, "DPOptimizer": is_optimizer, "AcceleratedScheduler": is_scheduler}


def split_keep(
    saved: Mapping[str, Any], keep: Sequence[Any], found: Sequence[Any], describe_role: Callable[[Any], str]
) -> tuple[list[Any], list[Any]]:
    """Returns the objects for the checkpoint's states in their order, and the other objects of ``keep``.

    Raises:
        WrongResult: A state has no object, or might be that of another one.
    """
    kinds = saved["kinds"]
    roles = saved.get("roles", [""] * len(kinds))  # 0.11.0 has none
    saved_apart = {
        *saved.get("undecided", ()),
        *(role for role, _, state in saved.get("found", ()) if state != NOT_HERE),
    } - {*roles}
    earlier: list[Any] = []

    def list_candidates(objects: Sequence[Any], role: str) -> list[Any]:
        unused = [own for own in objects if not contains(earlier, own) and describe_role(own) not in saved_apart]
        return [own for own in unused if role in ("", describe_role(own))]

    for index, (kind, role) in enumerate(zip(kinds, roles, strict=True)):
        kept = [own for own in list_candidates(keep, role) if type(own).__name__ == kind]
        if len(kept) >= list(zip(kinds, roles, strict=True))[index:].count((kind, role)):
            earlier.append(kept[0])
            continue
        removed = [own for own in list_candidates(found, role) if _has_state_of(kind, own)]
        if len(kept + removed) == 1:  # of several, only the former order of ``keep`` would tell which is which
            earlier += kept + removed
    added = [own for own in keep if not contains(earlier, own)]
    if len(earlier) < len(kinds) or not all(hasattr(own, "load_state_dict") or is_transformer(own) for own in added):
        detail = f"`keep` had {kinds} before the restart, and now has {[type(own).__name__ for own in keep]}"
        raise CodedScriptError(failure_codes.SAVED_STATE_UNMATCHED, detail)
    return earlier, added


def _has_state_of(kind: str, own: Any) -> bool:
    return type(own).__name__ == kind or (kind in WRAPPERS and WRAPPERS[kind](own))
