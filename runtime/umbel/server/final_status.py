"""Stores a server's last status for `umbel run`, whose last poll may be old if it was suspended."""

import contextlib
import json
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from umbel.common import files
from umbel.server.options import Options


def locate(endpoints: Path) -> Path:
    return endpoints.with_name("final-status.json")


def store(options: Options, read_status: Callable[[], Mapping[str, Any]]) -> None:
    """Writes the status beside the server's endpoints, if it has an observer. The silos' rows have their own file."""
    if options.observer and options.endpoints:
        status = {key: value for key, value in read_status().items() if key != "silos"}
        with contextlib.suppress(OSError):  # on a full disk, the observer keeps its last poll
            files.replace(locate(options.endpoints), json.dumps(status).encode())
