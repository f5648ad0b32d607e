"""Reads the folder of a Flower app: its components and its run configuration, as pyproject.toml names them."""

import pkgutil
import sys
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from umbel.errors import described
from umbel.frameworks.flower.library import FlowerError, flwr


@dataclass(frozen=True)
class Project:
    """A Flower app as its pyproject.toml describes it. ``nodes`` is the size of its default federation, if it has
    one."""

    client_app: Any
    server_app: Any
    config: dict[str, Any]
    nodes: int | None


def read(folder: Path) -> Project:
    """Imports the app. Raises FlowerError."""
    file = folder / "pyproject.toml"
    try:
        flower = flatten_tables(tomllib.loads(file.read_text("utf-8")).get("tool", {}).get("flwr", {}))
    except OSError as error:
        raise FlowerError(f"{file}: {error.strerror}; specify the folder in which you call `flwr run`") from None
    except ValueError as error:
        raise FlowerError(f"{file}: is not valid TOML: {error}") from None
    flwr()  # turns the telemetry off before the app imports Flower
    if str(folder.resolve()) not in sys.path:
        sys.path.insert(0, str(folder.resolve()))
    return Project(
        _import_component(file, flower, "clientapp"),
        _import_component(file, flower, "serverapp"),
        {key.removeprefix("app.config."): value for key, value in flower.items() if key.startswith("app.config.")},
        flower.get(f"federations.{flower.get('federations.default')}.options.num-supernodes"),
    )


def _import_component(file: Path, flower: Mapping[str, Any], name: str) -> Any:
    reference = flower.get(f"app.components.{name}")
    if reference is None:
        raise FlowerError(f"{file}: [tool.flwr.app.components] has no {name}; add it there as module:object")
    try:
        return pkgutil.resolve_name(reference)
    except Exception as error:  # the app's module may raise anything
        raise FlowerError(f"{file}: importing the {name} {reference} raised {described(error)}") from error


def flatten_tables(tables: Mapping[str, Any]) -> dict[str, Any]:
    """Joins the keys of nested tables with dots, as Flower does for its run configuration."""
    flat: dict[str, Any] = {}
    for key, value in tables.items():
        if isinstance(value, Mapping):
            flat |= {f"{key}.{subkey}": leaf for subkey, leaf in flatten_tables(value).items()}
        else:
            flat[key] = value
    return flat
