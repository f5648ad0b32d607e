"""Finds patterns in `policy.images` that no job's image can match. Pure.

A pattern is run against a state machine for REPOSITORY@sha256:DIGEST, so that wildcards may stand anywhere.
"""

import re
import string
from fnmatch import fnmatchcase

REMEDY = "jobs reference images by digest, so use a pattern like 'images.example.org/study@*'"

_NAME = string.ascii_letters + string.digits + "._-"
_DIGEST = [*"sha256:", *["0123456789abcdef"] * 64]
# A state is a part of the name, or a position in the digest. It maps the characters that may follow to the next state.
_State = str | int
_WITHOUT_TAG: dict[_State, dict[str, _State]] = {
    "start": {_NAME: "host"},
    "host": {_NAME: "host", ":": "port", "/": "slash", "@": 0},
    "port": {string.digits: "port", "/": "slash"},
    "slash": {_NAME: "path"},
    "path": {_NAME: "path", "/": "slash", "@": 0},
    **{position: {characters: position + 1} for position, characters in enumerate(_DIGEST)},
    len(_DIGEST): {},
}
_WITH_TAG: dict[_State, dict[str, _State]] = {
    **_WITHOUT_TAG,
    "start": {_NAME + "[": "host"},
    "host": {_NAME + ":]": "host", "/": "slash", "@": 0},
    "path": {_NAME + ":": "path", "/": "slash", "@": 0},
}


def can_match_digest(pattern: str, *, with_tag: bool = False) -> bool:
    """Whether the pattern matches any image that is named by digest.

    Args:
        with_tag: Also consider names like REPOSITORY:TAG@sha256:DIGEST, which `umbel build` never writes.
    """
    machine = _WITH_TAG if with_tag else _WITHOUT_TAG

    def advance(states: set[_State], element: str) -> set[_State]:
        edges = (edge for state in states for edge in machine[state].items())
        return {target for characters, target in edges if any(fnmatchcase(one, element) for one in characters)}

    states: set[_State] = {"start"}
    for element in re.findall(r"\[!?.[^]]*\]|.", pattern):
        if element == "*":
            while reached := advance(states, "?") - states:
                states |= reached
        else:
            states = advance(states, element)
    return len(_DIGEST) in states
