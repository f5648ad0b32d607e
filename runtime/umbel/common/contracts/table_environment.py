"""The environment variable by which the agent gives a client the site's settings for its table.

Its value is percent-encoded JSON, because Kubernetes and Apptainer interpret `$` and quotes in variables.
"""

import json
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote, unquote

NAME = "UMBEL_TABLE_SETTINGS"


def encode(settings: Mapping[str, Any]) -> dict[str, str]:
    """Returns the variable, unless there are no settings."""
    return {NAME: quote(json.dumps(settings, sort_keys=True))} if settings else {}


def decode(environment: Mapping[str, str]) -> dict[str, Any]:
    return dict(json.loads(unquote(environment.get(NAME) or "{}")))
