"""Writes what goes beside an exported model: its card, and its features, classes and scaler.

The record names the silos, so it is not copied. The card takes only numbers and fixed words from it. In what it
quotes from the job, such as its `config`, the silos' names are replaced.
"""

import json
import re
from collections.abc import Collection, Iterator
from functools import partial
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Any

import yaml

from umbel.common.contracts import job_states
from umbel.export.messages import ExportError, SavedModel
from umbel.export.source import Source
from umbel.manifest.merging import DATA_KEY, ROLE_KEY
from umbel.provenance.origin import SIMULATION, TRIAL
from umbel.provenance.record_file import Record, locate_record
from umbel.provenance.redaction import OMITTED, redact_manifest
from umbel.report.metric_notes import MEAN_OVER_SILOS, POOLED, describe_labels
from umbel.sdk.data_names import DataNames, divisors_of

CARD = "README.md"
DATA = "data.json"
MOST_LAYER_LINES = 100
CHANGED_CODE = (
    "**Warning:** the job's code has changed between the training and this export. If that has changed what the "
    "model computes, this is another model than the one that the metrics below measure."
)
MEANINGS = {
    "features": "the input columns, in their order",
    "classes": "the name of each output, by its position",
    "scaler": "give the model `(x - mean) / scale`",
    "prepared": "the result of the job's preparation",
}
SCALING_LINES = f"""\
# The model lacks the job's scaler, so give it scale_features(x).
import json, pathlib
import numpy as np
data_json = json.loads(pathlib.Path(folder, "{DATA}").read_bytes())
def scale_features(x):  # a DataFrame, or an array with the features in their order
    x = x[data_json["features"]] if hasattr(x, "columns") else x
    x = x.astype(float) if hasattr(x, "iloc") else np.asarray(x, float)
    return (x - data_json["scaler"]["mean"]) / data_json["scaler"]["scale"]"""
SCALING = (
    "`scale_features` does to the inputs what `ctx.data.scale` does in the job's code. Repeat whatever else that code "
    "does to them, such as filling in missing values."
)


def format_scaling_lines(names: DataNames) -> list[str]:
    """Returns the lines of Python that follow those which load the model; none if the job has prepared no scaler."""
    return SCALING_LINES.splitlines() if "scaler" in _describe_data(names) else []


def write_card(folder: Path, source: Source, saved: SavedModel) -> None:
    lines = [f"# {source.job.metadata.name}", "", f"This folder holds {saved.content}.", ""]
    if source.list_changed_code(saved.imported):
        lines += [CHANGED_CODE, ""]
    data = _describe_data(source.names)
    lines += ["## Load it", "", *_describe_loading(saved, has_scaler="scaler" in data)]
    if data:
        (folder / DATA).write_text(json.dumps(data, indent=2, ensure_ascii=False) + "\n", "utf-8")
        lines += [f"`{DATA}` describes its inputs and outputs:", ""]
        lines += [*(f"- `{key}`: {MEANINGS[key]}." for key in data), ""]
    lines += ["## Its code", "", *_describe_code(source, saved), "## Training", ""]
    if source.record is None:
        lines.append("The model came without a record, so its rounds, its metrics and the privacy spent are unknown.")
    else:
        try:
            lines += _describe_training(source.record)
        except KeyError, TypeError, ValueError, AttributeError:
            raise ExportError(f"{locate_record(source.model)}: is corrupt; restore, move or delete it") from None
    (folder / CARD).write_text("\n".join(lines) + "\n", "utf-8")


def _describe_loading(saved: SavedModel, *, has_scaler: bool) -> Iterator[str]:
    """Yields the lines that load the model, and how to use it."""
    yield from ("```python", 'folder = "."  # the path of this folder', *saved.loading, "```", "")
    if saved.predictor:
        yield from (f"Then call `{saved.predictor}({'scale_features(x)' if has_scaler else 'x'})`.", "")
    if has_scaler:
        yield from (SCALING, "")
    if saved.advice:
        yield from (saved.advice, "")
    yield from (f"It was written with {', '.join(map(_with_version, saved.packages))}.", "")


def _with_version(package: str) -> str:
    try:
        return f"{package} {version(package)}"
    except PackageNotFoundError:  # it is installed under another name, as a nightly build is
        return package


def _describe_code(source: Source, saved: SavedModel) -> Iterator[str]:
    """Yields what a reader needs in order to build the model as the training did."""
    app = redact_manifest(source.job)["spec"]["app"]
    app.get("config", {}).pop(DATA_KEY, None)  # Umbel has put the preparation's result there
    without_silos = partial(_omit_names, names=source.list_silos())
    for name, place in saved.classes.items():
        yield f"- `{without_silos(name)}` is defined in `{without_silos(place)}`."
    yield from [""] * bool(saved.classes)
    code = "script" if app.get("script") else "client"  # a script's client is Umbel's own
    app_settings = {field: without_silos(app[field]) for field in (code, "args", "config") if app.get(field)}
    yield from ("The job has built the model with this code and these settings:", "")
    yield from ("```yaml", yaml.safe_dump(app_settings, sort_keys=False, allow_unicode=True).rstrip(), "```", "")
    own_keys = sorted(source.job.spec.settings().own.get(source.silo, {}).keys() - {DATA_KEY, ROLE_KEY})
    if own_keys:  # their values may tell which silo it is
        listed = ", ".join(f"`{without_silos(key)}`" for key in own_keys)
        yield from (f"This model is one participant's, whose `config` has values of its own for {listed}.", "")
    if saved.layers and saved.layers.count("\n") < MOST_LAYER_LINES:
        yield from ("Its layers are:", "", "```text", without_silos(saved.layers), "```", "")


def _omit_names(value: Any, names: Collection[str]) -> Any:
    """Replaces these names wherever they are a word of a text or of a key."""
    if isinstance(value, dict):
        return {_omit_names(key, names): _omit_names(inner, names) for key, inner in value.items()}
    if isinstance(value, list):
        return [_omit_names(inner, names) for inner in value]
    if not (isinstance(value, str) and names):
        return value
    # A file or a key may have an underscore where the name has a hyphen.
    patterns = (re.escape(name).replace(r"\-", "[-_]") for name in sorted(names, key=len, reverse=True))
    return re.sub(rf"(?i)(?<![a-z0-9])({'|'.join(patterns)})(?![a-z0-9])", OMITTED, value)


def _describe_data(names: DataNames) -> dict[str, Any]:
    prepared = names.prepared if names.prepared_json else {}
    scaler = {}
    # A preparation of the user's own may have something else under these names.
    if all(_is_numbers(prepared.get(key), len(names.features)) for key in ("means", "deviations")):
        scaler = {"mean": prepared["means"], "scale": divisors_of(prepared["means"], prepared["deviations"]).tolist()}
    data = {"features": names.features, "classes": names.classes, "scaler": scaler, "prepared": prepared}
    return {key: value for key, value in data.items() if value}


def _is_numbers(value: Any, length: int) -> bool:
    return isinstance(value, list) and len(value) == length and all(isinstance(item, int | float) for item in value)


def _describe_origin(record: Record) -> str:
    if record["madeBy"] == TRIAL:
        return "a trial, in which one silo has trained alone on its own data. It is not a federated model"
    kind = "simulated" if record["madeBy"] == SIMULATION else "federated"
    baseline = record.get("simulation", {}).get("baseline")
    method = f"as the {baseline} baseline" if baseline else f"with {record['manifest']['spec']['strategy']['name']}"
    return f"a {kind} training {method}"


def _describe_training(record: Record) -> Iterator[str]:
    yield f"This is the model after round {record.get('restoredRound', record['round'])} of {_describe_origin(record)}."
    if "restoredRound" in record:
        yield f"The job has gone back to it in its closing round, round {record['round']}."
    if record["outcome"] != job_states.COMPLETE:
        yield "The job was not complete."
    is_personal = bool(record["manifest"]["spec"]["model"]["localParameters"] or record["personalModels"])
    yield ""
    metrics = record["metrics"]["evaluate"]
    if metrics:
        if record["madeBy"] == TRIAL:
            yield "These metrics are that silo's own, on its held-out data."
        else:
            measured = "each participant's personal model, and not this one alone," if is_personal else "it"
            yield f"These metrics measure {measured} on the participants' held-out data."
            if (pooled := record.get("pooledMetrics")) is not None:  # records before 0.9 do not say
                yield from describe_labels({name: POOLED if name in pooled else MEAN_OVER_SILOS for name in metrics})
            if missing := record.get("missingSilos"):
                yield f"They lack {missing} of the silos. Such an evaluation may publish only its loss."
        yield from _tabulate_metrics(metrics, record.get("metricNoise", {}))
    else:
        yield "The job has published no evaluation of this model."
    yield from ("", "## Privacy", "", _describe_privacy(record["privacy"]))
    if record["privacy"] and is_personal:
        yield "That covers the shared model, and not a participant's personal or private weights."


def _tabulate_metrics(metrics: dict[str, float | None], deviations: dict[str, float]) -> Iterator[str]:
    if deviations:
        yield "They have noise for differential privacy, whose standard deviation follows the ±."
    yield from ("", "| metric | value |", "|---|---|")
    for name, value in metrics.items():
        if value is not None:
            noise = f" ± {deviations[name]:.2g}" if name in deviations else ""
            yield f"| {name} | {value:.6g}{noise} |"


def _describe_privacy(privacy: dict[str, Any] | None) -> str:
    if privacy is None:
        return "The job had no differential privacy, so the weights may reveal something of the training data."
    epsilon = "an unknown ε" if privacy["epsilon"] is None else f"ε = {privacy['epsilon']:.6g}"
    spent = f"The job has spent {epsilon} at δ = {privacy['delta']:g}, with the unit `{privacy['unit']}`."
    return spent if privacy["holds"] else f"{spent} This is no guarantee, since a simulation's noise is not secret."
