"""The only reader of YAML. It limits the size and depth of its input, and each error names the place and the remedy."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml
from yaml.reader import Reader, ReaderError

from umbel.manifest.errors import Fault, JobError
from umbel.manifest.yaml_io import MAX_BYTES, BoundedLoader, LimitError, Loader


def read(path: Path, advice: str, loader: type[BoundedLoader] = Loader) -> Any:
    """Reads and parses a YAML file.

    Args:
        advice: The remedy in an error message, which says which file to name instead.

    Raises:
        JobError: If the file cannot be read or parsed.
    """
    return parse(str(path), read_source(path, advice, loader.max_bytes), loader)


def read_source(path: Path, advice: str, max_bytes: int = MAX_BYTES) -> str:
    """Returns a YAML file's text, with its byte-order mark if it has one. Raises JobError."""
    name = str(path)
    try:
        with path.open("rb") as file:
            data = file.read(max_bytes + 1)  # a pipe does not tell its size
    except FileNotFoundError:
        raise JobError([Fault(name, "no such file", advice)]) from None
    except OSError as error:
        raise JobError([Fault(name, f"cannot be read ({error.strerror})", advice)]) from None
    if len(data) > max_bytes:
        raise JobError([Fault(name, f"is larger than {max_bytes >> 20} MiB", advice)])
    return _decode(name, data)


def parse(name: str, text: str | bytes, loader: type[BoundedLoader] = Loader) -> Any:
    """Parses YAML text.

    Args:
        name: The name of the text in error messages.

    Raises:
        JobError: If the text cannot be parsed.
    """
    text = _decode(name, text) if isinstance(text, bytes) else text
    with _translate_errors(name, text):
        return yaml.load(text, loader)  # noqa: S506 - a SafeLoader


def compose(name: str, text: str) -> Any:
    """Returns the root node of YAML text, for callers that need the position of a value. Raises JobError."""
    with _translate_errors(name, text):
        return yaml.compose(text, Loader)


def scan_scalars(name: str, text: str) -> list[yaml.ScalarToken]:
    """Returns the scalars of valid YAML text, in order and with their positions. Raises JobError."""
    with _translate_errors(name, text):
        return [token for token in yaml.scan(text, Loader) if isinstance(token, yaml.ScalarToken)]


def _decode(name: str, data: bytes) -> str:
    """Decodes as PyYAML does: UTF-8, or UTF-16 with a byte-order mark, as PowerShell's ``>`` writes it."""
    try:
        return data.decode(Reader(data).encoding or "utf-8")
    except ReaderError as error:
        if error.encoding != "unicode":  # PyYAML's word for text that decodes, but has a control character
            line = data.count(b"\n", 0, error.position) + 1
            raise JobError([Fault(name, f"line {line} is not UTF-8 text", "save it as UTF-8")]) from None
        raise JobError([_control_character(name, data.decode(errors="replace"), error)]) from None


@contextlib.contextmanager
def _translate_errors(name: str, text: str) -> Iterator[None]:
    try:
        yield
    except LimitError as error:
        fault = Fault(name, _where(error), error.note or "")
    except yaml.MarkedYAMLError as error:
        fault = Fault(name, _where(error), _remedy(error, text))
    except ReaderError as error:
        fault = _control_character(name, text, error)
    except (ValueError, LookupError, AttributeError, OverflowError) as error:  # from the readers of single values
        fault = Fault(name, f"contains a value that cannot be parsed ({error})", "put it in quotes")
    else:
        return
    raise JobError([fault])


def _control_character(name: str, text: str, error: ReaderError) -> Fault:
    line = text.count("\n", 0, error.position) + 1
    fault = f"line {line} has the control character U+{error.character:04X}"
    return Fault(name, fault, "remove it, or save the file as UTF-8")


def _remedy(error: yaml.MarkedYAMLError, text: str) -> str:
    """Returns the advice for a YAML syntax error.

    Text that was copied from a web page often has no-break spaces, which look like spaces.
    """
    line = error.problem_mark.line if error.problem_mark else 0
    for number, content in list(enumerate(text.split("\n"), 1))[max(0, line - 1) : line + 1]:
        if "\N{NO-BREAK SPACE}" in content:
            return f"replace the no-break space (U+00A0) in line {number} with a space"
    if "character '`'" in (error.problem or ""):
        return "remove the backticks, or put the value in quotes"
    return "indent with spaces, not tabs" if "character '\\t'" in (error.problem or "") else "correct the YAML there"


def _where(error: yaml.MarkedYAMLError) -> str:
    mark = error.problem_mark or error.context_mark
    place = f"line {mark.line + 1}, column {mark.column + 1}: " if mark else ""
    problem = " ".join((error.problem or error.context or "is not valid YAML").split())
    if "expected a single document" in (error.context or ""):
        problem = "a second document begins; a file must contain only one"
    return place + problem
