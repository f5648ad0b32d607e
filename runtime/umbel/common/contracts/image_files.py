"""Explains the error of code that opens a file which its image lacks.

An image has no list of what its build has left out, since the names of files can identify patients. So the advice is
conditional, and never decides whether a job fails.
"""

import os
import re
import sys
from pathlib import Path

APP = Path("/app")  # the job's folder in an image, which is on its import path and is its working directory


def ignore_line(path: Path) -> str:
    """Returns the line of an ignore file that lets a path in. It has no escapes, so ? stands for unusual characters."""
    return "!" + re.sub(r"[^\w./ -]|^ | $", "?", path.as_posix())


def find_missing_file(error: BaseException) -> Path | None:
    """Returns the file of the job's folder that the error names as missing, if this process runs in an image."""
    if not (_is_missing_in_image(error) and isinstance(name := getattr(error, "filename", None), str | Path)):
        return None
    path = Path(os.path.normpath(APP / name))
    may_be_program = path.name == str(name) and not path.suffix  # `subprocess` raises the same error
    return path.relative_to(APP) if APP in path.parents and not may_be_program else None


def advise_on_missing_file(error: BaseException) -> str:
    """Returns "" for any other error."""
    if path := find_missing_file(error):
        line = ignore_line(path)
        return f"the image lacks {line[1:]}; if it is in the job's folder, add the line {line} to .dockerignore"
    if _is_missing_in_image(error) and getattr(error, "filename", None) is None:  # only its message has the path
        return "if the missing file is in the job's folder, add a line !FILE or !FOLDER/** to .dockerignore"
    return ""


def _is_missing_in_image(error: BaseException) -> bool:
    return isinstance(error, FileNotFoundError) and str(APP) in sys.path
