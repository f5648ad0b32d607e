"""Turns whatever goes wrong while a file is read into a `TableError` that names the file."""

import contextlib
import zipfile
import zlib
from collections.abc import Iterator
from pathlib import Path
from xml.etree import ElementTree

import pyarrow as pa
from python_calamine import CalamineError

from umbel.tables.errors import TableError

DAMAGED = (OSError, EOFError, zlib.error, zipfile.BadZipFile, ElementTree.ParseError, pa.ArrowException, CalamineError)


@contextlib.contextmanager
def reading(path: Path) -> Iterator[None]:
    """Gives every fault of the block the file's name, and turns those of the libraries into a `TableError`."""
    try:
        yield
    except TableError as error:
        error.text, error.fault = f"{path}: {error.text}", f"{path}: {error.fault}"
        raise
    except UnicodeError:
        text = "the text is not in the expected encoding; set `encoding`, or save the file as UTF-8"
        raise TableError("TableUnreadable", f"{path}: {text}") from None
    except MemoryError:
        text = (
            "the file does not fit in memory; increase the memory limit, or save it as CSV or Parquet, which are "
            "read in chunks"
        )
        raise TableError("TableTooLarge", f"{path}: {text}") from None
    except DAMAGED as error:
        cause = getattr(error, "strerror", None) or f"the file is corrupt or is not a table ({error})"
        raise TableError("TableUnreadable", f"{path}: {cause}") from None
    except BaseException as error:
        # A panic of calamine's Rust code is no Exception, and its class cannot be imported.
        if type(error).__name__ != "PanicException":
            raise
        raise TableError("TableUnreadable", f"{path}: the file is corrupt or is not a table ({error})") from None
