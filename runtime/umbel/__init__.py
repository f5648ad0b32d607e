"""Umbel: federated learning, from a laptop to many clusters.

This module exports the SDK's public names. They are imported lazily, so commands and clients load only what they use.
To read the code, start with `sdk` for the user-facing API, or with `rounds` for the server's logic.
"""

import importlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from umbel import flower as flower
    from umbel import jax as jax
    from umbel import keras as keras
    from umbel import lightning as lightning
    from umbel import metrics as metrics
    from umbel import partition as partition
    from umbel import script as script
    from umbel import sklearn as sklearn
    from umbel import torch as torch
    from umbel import transformers as transformers
    from umbel.aggregation.strategy import Strategy as Strategy
    from umbel.algorithms.algorithm import Algorithm as Algorithm
    from umbel.api import Comparison as Comparison
    from umbel.api import Run as Run
    from umbel.api import compare as compare
    from umbel.api import run as run
    from umbel.api import simulate as simulate
    from umbel.errors import UmbelError
    from umbel.manifest.built import Job as Job
    from umbel.sdk.api import Buffer, Client, Evaluation, Unsupported, Update, buffer
    from umbel.sdk.context import Context, Dataset
    from umbel.sdk.data_names import DataNames
    from umbel.sdk.many import Cohort, Evaluations, Updates
    from umbel.sdk.model_file import read_names as read_names
    from umbel.sdk.proximal import Proximal
    from umbel.sdk.questions import (
        ProgramContext,
        ProgramError,
        QuestionContext,
        Refusal,
        Silos,
        SilosRefused,
        question,
    )
    from umbel.submitting import SubmittedJob as SubmittedJob
    from umbel.submitting import attach as attach
    from umbel.submitting import submit as submit
    from umbel.tables.dataframe import read_table as read_table

__version__: str

_WHERE = {
    **dict.fromkeys(("Buffer", "Client", "Evaluation", "Unsupported", "Update", "buffer"), "umbel.sdk.api"),
    **dict.fromkeys(("Context", "Dataset"), "umbel.sdk.context"),
    **dict.fromkeys(("Cohort", "Evaluations", "Updates"), "umbel.sdk.many"),
    "DataNames": "umbel.sdk.data_names",
    "Proximal": "umbel.sdk.proximal",
    **dict.fromkeys(("ProgramContext", "ProgramError", "Silos", "SilosRefused"), "umbel.sdk.questions"),
    **dict.fromkeys(("QuestionContext", "Refusal", "question"), "umbel.sdk.questions"),
    "UmbelError": "umbel.errors",
}
# These modules import many packages that a client does not need.
_COMMANDS = {
    "Algorithm": "umbel.algorithms.algorithm",
    "Job": "umbel.manifest.built",
    "read_names": "umbel.sdk.model_file",
    "read_table": "umbel.tables.dataframe",
    "Strategy": "umbel.aggregation.strategy",
    **dict.fromkeys(("Comparison", "Run", "compare", "run", "simulate"), "umbel.api"),
    **dict.fromkeys(("SubmittedJob", "attach", "submit"), "umbel.submitting"),
}
_ADAPTERS = ("flower", "jax", "keras", "lightning", "sklearn", "torch", "transformers")
_MODULES = (*_ADAPTERS, "metrics", "partition", "script")

__all__ = [
    "Buffer",
    "Client",
    "Cohort",
    "Context",
    "DataNames",
    "Dataset",
    "Evaluation",
    "Evaluations",
    "ProgramContext",
    "ProgramError",
    "Proximal",
    "QuestionContext",
    "Refusal",
    "Silos",
    "SilosRefused",
    "UmbelError",
    "Unsupported",
    "Update",
    "Updates",
    "buffer",
    "question",
]


def _imported(name: str) -> Any:
    found = _WHERE.get(name) or _COMMANDS.get(name)
    if found:
        value = getattr(importlib.import_module(found), name)
        globals()[name] = value
        return value
    if name == "__version__":
        return importlib.import_module("importlib.metadata").version("umbel")
    if name in _MODULES:
        return importlib.import_module(f"umbel.{name}")
    raise AttributeError(f"module 'umbel' has no attribute {name!r}")


if not TYPE_CHECKING:  # a type checker would take it to mean that every name exists
    __getattr__ = _imported


def __dir__() -> list[str]:
    return sorted([*__all__, *_COMMANDS, *_MODULES])
