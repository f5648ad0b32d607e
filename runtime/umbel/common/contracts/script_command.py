"""The command line of a job's script, as one string.

The string goes wherever a client's ``module:object`` would: into a site's approval, the job's terms, and the option
``--client``. So a silo runs the script, the arguments and the values that it has approved, and takes none of them from
the server. It reads like ``config.lr=0.1 sample=rows.csv train.py --data {data} --lr '{lr}'``.
"""

import json
import os
import re
import shlex
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

DATA = "{data}"
SAMPLE = "sample="
STAND_IN = "umbel.script:app"  # in place of the client of a job with a script; it cannot be loaded

_NAME = r"[A-Za-z0-9_][A-Za-z0-9_.-]*"
INSIDE = rf"^{_NAME}(/{_NAME})*/?$"  # a path that cannot leave the job's folder
SCRIPT = rf"^({_NAME}/)*{_NAME}\.py$"
ARGUMENT = r"^[^\x00-\x1f\x7f\x24]*$"  # no dollar: Kubernetes would replace $(NAME) by a silo's variable
LONGEST_ARGUMENT = 200
LONGEST_REFERENCE = 100_000  # characters; the longest arguments of a manifest stay below it, however they are quoted

_PLACEHOLDER = re.compile(r"\{([\w.-]+)\}")
_VALUE = re.compile(r"config\.([\w.-]+)=(.*)")
_NEGATIVE = re.compile(r"-([0-9]+|[0-9]*\.[0-9]+)")  # which argparse does not take for an option
_OPTION_MARKS = ("-", "@")  # after the second, argparse can read options from a file


class ValueFault(NamedTuple):
    """Why the value of a key of `config` cannot be filled in."""

    key: str
    fault: str
    remedy: str


class ScriptCommand(NamedTuple):
    """The fields ``script``, ``args`` and ``sample`` of spec.app.

    Attributes:
        values: The replacement for each ``{key}`` placeholder in those fields.
    """

    script: str
    args: tuple[str, ...] = ()
    sample: str = ""
    values: Mapping[str, str] = {}

    @classmethod
    def of(cls, reference: str) -> ScriptCommand | None:
        """Reads a `reference`. Returns None for anything else, such as ``module:object``."""
        try:
            words = shlex.split(reference)
        except ValueError:
            return None
        values = {}
        while words and (value := _VALUE.fullmatch(words[0])):
            values[value[1]] = value[2]
            del words[0]
        sample = words.pop(0).removeprefix(SAMPLE) if words and words[0].startswith(SAMPLE) else ""
        if not words or not re.fullmatch(SCRIPT, words[0]) or (sample and not re.fullmatch(INSIDE, sample)):
            return None
        return cls(words[0], tuple(words[1:]), sample, values)

    @property
    def line(self) -> str:
        """The script and its arguments, like ``train.py --data {data} --name 'first try'``."""
        return " ".join(word if _is_plain(word) else shlex.quote(word) for word in (self.script, *self.args))

    @property
    def reference(self) -> str:
        words = [shlex.quote(f"config.{key}={value}") for key, value in sorted(self.values.items())]
        if self.sample:
            words.append(SAMPLE + self.sample)
        return " ".join([*words, self.line])

    @property
    def reads_data(self) -> bool:
        return any(DATA in word for word in self.args)

    def folder_among(self, paths: Iterable[str]) -> Path | None:
        """Returns the job's folder: the first with the script, of these and then of PYTHONPATH, as in an image."""
        folders = [*paths, *filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))]
        return next((Path(folder).absolute() for folder in folders if Path(folder, self.script).is_file()), None)

    # ---- values

    @property
    def placeholders(self) -> set[str]:
        """The names in braces that a key of `config` can fill."""
        return {name for word in self.args for name in _PLACEHOLDER.findall(word)} - {"data"}

    def with_values(self, config: Mapping[str, Any]) -> ScriptCommand:
        return self._replace(values={key: _as_text(config[key]) for key in self.placeholders & config.keys()})

    def without_values(self) -> ScriptCommand:
        return self._replace(values={})

    def filled(self) -> ScriptCommand:
        """Returns the command that runs. Other braces stay, and so do those in a value."""
        return ScriptCommand(self.script, tuple(map(self._fill, self.args)), self.sample)

    def _fill(self, word: str) -> str:
        return _PLACEHOLDER.sub(lambda found: self.values.get(found[1], found[0]), word)

    def value_faults(self) -> Iterator[ValueFault]:
        """Yields an error for each placeholder value that is unused or unsafe.

        A silo may let a value vary without another approval. So it has to stay a value, in its one argument.
        """
        for key in sorted(self.values.keys() - self.placeholders):
            yield ValueFault(key, "is not used in any argument", "remove it")
        for word in self.args:
            keys = [key for key in _PLACEHOLDER.findall(word) if key in self.values]
            if not keys:
                continue
            filled = self._fill(word)
            if len(filled) > LONGEST_ARGUMENT:
                fault = f"produces an argument of {len(filled)} characters"
                yield ValueFault(keys[0], fault, f"keep it to {LONGEST_ARGUMENT}")
            elif not re.fullmatch(ARGUMENT, filled):
                yield ValueFault(keys[0], f"puts a '$' or a control character into {word}", "remove that character")
            elif filled.count(DATA) != word.count(DATA):
                yield ValueFault(keys[0], f"puts {DATA} into {word}", "put it directly in spec.app.args")
            elif _option_in(filled) not in ("", _option_in(word)):
                remedy = f"specify the option in spec.app.args, in one argument like --NAME={{{keys[0]}}}"
                yield ValueFault(keys[0], f"produces the option {_option_in(filled)}", remedy)


def as_it_runs(reference: str) -> str:
    """Returns a script's reference with its values filled in, and a client's as it is."""
    command = ScriptCommand.of(reference)
    return command.filled().reference if command and command.values else reference


def _option_in(word: str) -> str:
    is_option = word.startswith(_OPTION_MARKS) and not _NEGATIVE.fullmatch(word)
    return word.partition("=")[0] if is_option else ""


def _as_text(value: Any) -> str:
    if isinstance(value, str):
        return value
    if isinstance(value, float) and value.is_integer():  # Kubernetes stores 1.0 as 1
        return str(int(value))
    return json.dumps(value)


def _is_plain(word: str) -> bool:
    bare = word.replace(DATA, "data")
    return shlex.quote(bare) == bare
