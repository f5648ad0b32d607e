"""Reads a FederatedJob from a YAML file."""

import datetime
import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import yaml
from pydantic import ValidationError

from umbel.manifest.changes import DEFAULTS
from umbel.manifest.document import parse as parse_yaml
from umbel.manifest.document import read
from umbel.manifest.errors import Fault, JobError, kind, path_of, shown
from umbel.manifest.fields.job import DEFAULTS_RELEASE, FederatedJob
from umbel.manifest.migration import CHANGES, DEFAULTS_OF_0_10, migrate
from umbel.manifest.pydantic_errors import faults_of
from umbel.manifest.run_facts import upgrade_facts
from umbel.manifest.stored import changed_arguments, codes_with_leading_zeros
from umbel.manifest.yaml_io import Dumper

MAX_DEPTH = 32  # even the user's own settings nest only about a third as deep


def load(path: Path) -> FederatedJob:
    """Read the manifest at ``path``. Raises JobError, also for a file that cannot be read."""
    facts = _facts_of_run(path)
    if facts and not facts["sorted_config"]:
        return migrate(_validated(document(path)), defaults_of(path))  # its `config` keeps the original order
    job = parse(document(path))
    faults = list(changed_arguments(path)) if job.spec.app.args else []
    if job.spec.analysis is not None:
        faults += codes_with_leading_zeros(path)
    if faults:
        raise JobError(faults)
    return migrate(job, defaults_of(path))


def defaults_of(path: Path) -> str:
    """Returns the release whose defaults the manifest at ``path`` has. The copy in a run's folder has the run's."""
    facts = _facts_of_run(path)
    return str(facts["defaults"]) if facts else DEFAULTS_RELEASE


def _facts_of_run(path: Path) -> dict[str, Any]:
    """Returns the run.json of the run in whose folder this manifest is the copy, or else nothing."""
    try:
        facts = json.loads(path.with_name("run.json").read_bytes())
    except OSError, ValueError:
        return {}
    is_copy = path.name == "job.yaml" and isinstance(facts, dict) and "uid" in facts
    return upgrade_facts(facts, path.parent) if is_copy else {}


def parse(data: Mapping[str, Any]) -> FederatedJob:
    """Check a manifest that is already loaded. Raises JobError with every fault of a single field.

    The mappings in `config` are sorted by key, as a cluster has them. `resolve` checks whether the fields fit together.
    """
    job = _validated(_without_record(data, known=(DEFAULTS_RELEASE,)))
    for config in (job.spec.app.config, *(silo.config for silo in job.spec.silos)):
        _sort_keys(config)
    return job


def parse_from_hub(data: Mapping[str, Any]) -> FederatedJob:
    """Like `parse`, for the manifest that a hub has written for a server. It records its defaults from 0.11 on."""
    job = parse(_without_record(data, known=tuple(CHANGES)))
    return migrate(job, data.get(DEFAULTS, DEFAULTS_OF_0_10))


def _without_record(data: Mapping[str, Any], known: tuple[str, ...]) -> Mapping[str, Any]:
    """Any other record of the job's defaults stays, and is then refused as an unknown field."""
    if isinstance(data, Mapping) and data.get(DEFAULTS) in known:
        return {key: value for key, value in data.items() if key != DEFAULTS}
    return data


def _sort_keys(value: Any) -> None:
    """Sorts in place. All containers of a validated job are its own copies."""
    if isinstance(value, dict):
        for key in sorted(value):
            value[key] = value.pop(key)
    for inner in value.values() if isinstance(value, dict) else value if isinstance(value, list) else ():
        _sort_keys(inner)


def _validated(data: Mapping[str, Any]) -> FederatedJob:
    if not isinstance(data, Mapping):
        raise JobError(
            [Fault("the manifest", f"is {kind(data)}", "write a mapping with apiVersion, kind, metadata, spec")]
        )
    if data.get("kind") == "List":
        remedy = "provide a single job, such as the output of `kubectl get federatedjob NAME -o yaml`"
        raise JobError([Fault("kind", "is List", remedy)])
    faults = [fault for key in data for fault in _check_key(key, ())]
    if isinstance(data.get("metadata"), Mapping):
        faults += [fault for key in data["metadata"] for fault in _check_key(key, ("metadata",))]
    plain = {key: _plain(value, ("spec",), faults, {}) if key == "spec" else value for key, value in data.items()}
    if faults:
        raise JobError(faults)
    try:
        return FederatedJob.model_validate(plain)
    except ValidationError as error:
        raise JobError(faults_of(error, FederatedJob)) from None


def mapping(path: Path) -> dict[str, Any]:
    """Read a mapping from a YAML file that is no manifest. An empty file gives {}. Raises JobError."""
    found = document(path)
    if not isinstance(found, Mapping | None):
        raise JobError([Fault(str(path), f"is {kind(found)}", "write a mapping (key: value)")])
    faults: list[Fault] = []
    plain = _plain(found or {}, (), faults, {})
    if faults:
        raise JobError(faults)
    return dict(plain)


def document(path: Path, text: bytes | None = None) -> Any:
    """Read a manifest without a check of its content. ``text`` replaces the file's content. Raises JobError."""
    return read(path, "specify the manifest of a FederatedJob") if text is None else parse_yaml(str(path), text)


def with_rounds(path: Path, total: int) -> tuple[FederatedJob, bytes]:
    """Returns the valid manifest at ``path`` with another number of rounds, and its text. Raises JobError."""
    manifest = document(path)
    manifest["spec"]["rounds"] = {**(manifest["spec"].get("rounds") or {}), "total": total}
    job = migrate(parse(manifest), defaults_of(path))
    return job, yaml.dump(manifest, Dumper=Dumper, sort_keys=False, allow_unicode=True).encode()


def _plain(value: Any, location: tuple[str | int, ...], faults: list[Fault], seen: dict[int, Any]) -> Any:
    """Convert a YAML value to what JSON can express: string keys, lists, and floats like 3.0 as integers.

    Everything else is added to ``faults``. ``seen`` has the containers that were converted already. So an alias is
    converted once, and one that contains itself is found.
    """
    if isinstance(value, float):
        return int(value) if value.is_integer() and abs(value) < 2**53 else value
    if isinstance(value, Mapping | list | tuple):
        if len(location) > MAX_DEPTH:
            faults.append(Fault(path_of(location), "is nested too deeply", f"keep it to {MAX_DEPTH} levels"))
            return None
        if id(value) in seen:
            if seen[id(value)] is None:
                faults.append(Fault(path_of(location), "contains itself", "write it out without a YAML alias"))
            return seen[id(value)]
        seen[id(value)] = None
        seen[id(value)] = _plain_container(value, location, faults, seen)
        return seen[id(value)]
    if isinstance(value, datetime.date):
        faults.append(Fault(path_of(location), f"{shown(value)} is a date in YAML", "put it in quotes"))
    elif value is not None and not isinstance(value, bool | int | str):
        faults.append(Fault(path_of(location), f"is {kind(value)}", "use a string, a number, a list or a mapping"))
    return value


def _plain_container(value: Any, location: tuple[str | int, ...], faults: list[Fault], seen: dict[int, Any]) -> Any:
    if isinstance(value, Mapping):
        faults += [fault for key in value for fault in _check_key(key, location)]
        return {key: _plain(inner, (*location, str(key)), faults, seen) for key, inner in value.items()}
    return [_plain(inner, (*location, number), faults, seen) for number, inner in enumerate(value)]


def _check_key(key: object, location: tuple[str | int, ...]) -> Iterator[Fault]:
    if isinstance(key, bool):
        fault = f"the key {shown(key)} is a boolean, as are yes, no, on and off in YAML"
        yield Fault(path_of(location), fault, "put the key in quotes")
    elif not isinstance(key, str):
        yield Fault(path_of(location), f"the key {shown(key)} is not a string", "put the key in quotes")
