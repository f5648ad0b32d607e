"""The command line of a job's script, as one string.

The string goes wherever a client's ``module:object`` would: into a site's approval, the job's terms, and the option
``--client``. So a silo runs the script and the arguments that it has approved, and takes neither from the server.
"""

from __future__ import annotations

import re
import shlex
from typing import NamedTuple

DATA = "{data}"
SAMPLE = "sample="
STAND_IN = "umbel.script:app"  # in place of the client, for an agent that does not know scripts; it cannot be loaded

_NAME = r"[A-Za-z0-9_][A-Za-z0-9_.-]*"
INSIDE = rf"^{_NAME}(/{_NAME})*/?$"  # a path that cannot leave the job's folder
SCRIPT = rf"^({_NAME}/)*{_NAME}\.py$"
ARGUMENT = r"^[^\x00-\x1f\x7f\x24]*$"  # no dollar: Kubernetes would replace $(NAME) by a silo's variable
LONGEST_REFERENCE = 100_000  # characters; the longest arguments of a manifest stay below it, however they are quoted


class ScriptCommand(NamedTuple):
    """The fields ``script``, ``args`` and ``sample`` of spec.app."""

    script: str
    args: tuple[str, ...] = ()
    sample: str = ""

    @classmethod
    def of(cls, reference: str) -> ScriptCommand | None:
        """Reads a `reference`. Returns None for anything else, such as ``module:object``."""
        try:
            words = shlex.split(reference)
        except ValueError:
            return None
        sample = words.pop(0).removeprefix(SAMPLE) if words and words[0].startswith(SAMPLE) else ""
        if not words or not re.fullmatch(SCRIPT, words[0]) or (sample and not re.fullmatch(INSIDE, sample)):
            return None
        return cls(words[0], tuple(words[1:]), sample)

    @property
    def line(self) -> str:
        """The script and its arguments, like ``train.py --data {data} --name 'first try'``."""
        return " ".join(word if _is_plain(word) else shlex.quote(word) for word in (self.script, *self.args))

    @property
    def reference(self) -> str:
        return f"{SAMPLE}{self.sample} {self.line}" if self.sample else self.line

    @property
    def reads_data(self) -> bool:
        return any(DATA in word for word in self.args)


def _is_plain(word: str) -> bool:
    bare = word.replace(DATA, "data")
    return shlex.quote(bare) == bare
