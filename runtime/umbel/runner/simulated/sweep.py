"""A sweep: one job with every combination of some values of its fields."""

import itertools
import json
import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from umbel.errors import CliError
from umbel.manifest import document
from umbel.manifest.errors import JobError, nearest
from umbel.simulation.fields import SimulationSettings
from umbel.simulation.settings import plain

MOST_POINTS = 1000
CONFIG = ["app", "config"]
SETTINGS = frozenset(field.alias for field in SimulationSettings.model_fields.values())

Point = Mapping[str, Any]  # one value for each swept field


def read_sweep(options: Sequence[str]) -> dict[str, list[Any]]:
    """Read options like ``strategy.parameters.mu=0,0.1``. The values are written as in a manifest. Raises CliError."""
    sweep: dict[str, list[Any]] = {}
    for option in options:
        field, _, text = option.partition("=")
        try:
            values = document.parse("--sweep", f"[{text}]")
        except JobError:
            values = None
        if not field or not values:
            raise CliError(f"--sweep {option}: expected a field and values; use a value like rounds.total=10,20")
        if field in sweep:
            raise CliError(f"--sweep {field}: is specified twice; list all its values in one option")
        sweep[field] = values
    return sweep


def points(sweep: Mapping[str, Iterable[Any]]) -> list[Point]:
    """Returns every combination; one empty point if nothing is swept. Fields that are joined by ``+`` get the same
    value. Raises CliError."""
    lists = plain(sweep)
    for field, values in lists.items():
        if not isinstance(values, list) or not values:
            raise CliError(f"sweep {field}: {values!r} is not a list of values; use a value like [0.1, 0.2]")
        if ["seed"] in map(_keys, field.split("+")):
            raise CliError(f"sweep {field}: seeds cannot be swept; set seeds to the number of seeds instead")
    fields = [".".join(_keys(field)) for joined in lists for field in joined.split("+")]
    twice = [field for field in fields if fields.count(field) > 1]
    if twice:
        raise CliError(f"sweep {twice[0]}: is specified twice; list all its values in one place")
    count = math.prod(map(len, lists.values()))
    if count > MOST_POINTS:
        raise CliError(f"sweep: has {count:,} combinations; use at most {MOST_POINTS:,}")
    return [
        {field: value for joined, value in zip(lists, values, strict=True) for field in joined.split("+")}
        for values in itertools.product(*lists.values())
    ]


def label(point: Point) -> str:
    """Returns a text like ``mu=0.1 cohort=10``."""
    last = [_keys(field)[-1] for field in point]
    names = last if len(set(last)) == len(last) else list(point)
    values = (value if isinstance(value, str) else json.dumps(value, separators=(",", ":")) for value in point.values())
    return " ".join(f"{name}={value}" for name, value in zip(names, values, strict=True))


def swept_manifest(manifest: Mapping[str, Any], point: Point) -> Mapping[str, Any]:
    """Returns the manifest with the point's values below its spec. Raises CliError."""
    for field, value in point.items():
        keys = _keys(field)
        if keys[0] in SETTINGS:
            continue
        if keys[:2] == CONFIG:
            _check_known(manifest["spec"]["app"].get("config") or {}, keys[2:], field)
        manifest = _with(manifest, ["spec", *keys], value, field)
    return manifest


def swept_settings(beside: Mapping[str, Any], given: Mapping[str, Any], point: Point) -> Mapping[str, Any]:
    """Returns ``given`` with the point's fields of simulation.yaml. Raises CliError."""
    for field, value in point.items():
        keys = _keys(field)
        if keys[0] in SETTINGS:
            given = _with({keys[0]: beside.get(keys[0]), **given}, keys, value, field)
    return given


def _keys(field: str) -> list[str]:
    return field.removeprefix("spec.").split(".")


def _with(mapping: Any, keys: Sequence[str], value: Any, field: str) -> Any:
    if not keys:
        return value
    if not isinstance(mapping, Mapping | None):
        raise CliError(f"sweep {field}: the parent of {keys[0]} has no fields; sweep it as a whole")
    mapping = mapping or {}
    return {**mapping, keys[0]: _with(mapping.get(keys[0]), keys[1:], value, field)}


def _check_known(config: Any, keys: Sequence[str], field: str) -> None:
    """The config may have any key, so a mistyped one would give equal rows and no error."""
    for key in keys:
        if not isinstance(config, Mapping):
            return
        if key not in config:
            remedy = nearest(key, list(config)) if config else "add it to the config"
            raise CliError(f"sweep {field}: the manifest's config has no {key!r}; {remedy}")
        config = config[key]
