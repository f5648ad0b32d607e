"""Keys of the images and reference results that journeys share within one pytest process."""

import json
from pathlib import Path

from umbel_cluster.images import fingerprint
from umbel_cluster.tools import CHECKOUT

from .backend import CODE
from .table import Object

SOURCES = [CHECKOUT / "runtime", CODE]
# These fields do not affect an image. Every other field is part of its key.
RUN_TIME_FIELDS = ("preflight", "silos", "rounds", "evaluation", "compression", "privacy", "continueFrom")


def image_key(manifest: Object) -> str:
    spec = {name: value for name, value in manifest["spec"].items() if name not in RUN_TIME_FIELDS}
    spec["app"] = {name: value for name, value in spec["app"].items() if name != "keepFiles"}
    return fingerprint(SOURCES, json.dumps(spec, sort_keys=True))


def reference_key(manifest: Object, data: Path) -> str:
    return fingerprint([*SOURCES, data], json.dumps(manifest, sort_keys=True))
