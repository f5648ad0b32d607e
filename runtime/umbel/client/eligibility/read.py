"""Reads eligibility rules as ``umbel client --eligibility`` takes them: a file in YAML or JSON, or the JSON itself."""

from pathlib import Path

from pydantic import ValidationError

from umbel.client.eligibility.rules import Rules
from umbel.manifest import document
from umbel.manifest.errors import Fault, JobError
from umbel.manifest.pydantic_errors import faults_of

ADVICE = "specify a file with the fields of a site file's eligibility section, or inline JSON as {…}"


class RulesError(JobError):
    """An error in the eligibility rules. The text has one line for each fault."""


def read_rules(argument: str) -> Rules:
    """Reads and checks the rules. Raises RulesError, also if the file cannot be read."""
    try:
        if argument.lstrip().startswith("{"):
            name = "--eligibility"
            data = document.parse("--eligibility", argument)
        else:
            name = argument
            data = document.read(Path(argument), ADVICE)
    except JobError as error:
        raise RulesError(error.faults) from None
    try:
        return Rules.model_validate({} if data is None else data)
    except ValidationError as error:
        raise RulesError(_named(fault, name) for fault in faults_of(error, Rules)) from None


def _named(fault: Fault, name: str) -> Fault:
    field = name if fault.field == "the manifest" else f"{name}: {fault.field}"
    return Fault(field, fault.fault, fault.remedy)
