"""Translates the errors of pydantic into faults, with the words of the manifest and a remedy."""

import types
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Annotated, Any, Literal, Union, get_args, get_origin

from pydantic import BaseModel, ValidationError
from pydantic_core import ErrorDetails

from umbel.manifest.errors import Fault, kind, nearest, path_of, shown
from umbel.manifest.fields.scalars import PATTERN_WORDS

Words = tuple[str, str]


def faults_of(error: ValidationError, model: type[BaseModel]) -> Iterator[Fault]:
    """Yields one fault for each error from the validation of the class ``model``."""
    errors = error.errors(include_url=False)
    for details in errors:
        location = details["loc"]
        # Pydantic also reports a list as too short if some of its entries are invalid, because it does not count these.
        if details["type"] == "too_short" and any(
            e["loc"][: len(location)] == location for e in errors if e != details
        ):
            continue
        if location[-1:] == ("[key]",):
            fault, remedy = _words(details, location, model)
            yield Fault(path_of(location[:-2]), f"the key {shown(details['input'])}: {fault}", remedy)
        else:
            inside = details.get("ctx", {}).get("inside", ())  # the path within a value that pydantic checks as a whole
            is_unknown = details["type"] == "extra_forbidden"
            yield Fault(path_of((*location, *inside)), *_words(details, location, model), is_unknown=is_unknown)


def _words(details: ErrorDetails, location: tuple[int | str, ...], model: type[BaseModel]) -> Words:
    value = details["input"]
    context = details.get("ctx", {})
    match details["type"]:
        case "umbel":
            return context["fault"], context["remedy"]
        case "missing" if location == ("spec", "app", "client"):
            return "is missing", "specify your client as module:object, or set spec.analysis"
        case "string_pattern_mismatch" if location == ("spec", "app", "client") and value.endswith(".py"):
            remedy = f"for a training script write script: {value}, and for a client {value.removesuffix('.py')}:app"
            return f"{shown(value)} is a file, and not of the form module:object", remedy
        case "model_type" if location == ("spec", "rounds") and type(value) is int:
            return "is a number", f"write rounds: {{total: {value}}}"
        case "model_type" if location == ("spec", "strategy") and isinstance(value, str) and value.isalnum():
            return "is a string", f"write strategy: {{name: {value}}}"
        case "model_type" if location[:2] == ("spec", "metrics") and isinstance(value, str) and value.isidentifier():
            return "is a string", f"write metrics: [{{name: {value}}}]"
        case "missing":
            owner = _model_at(model, location[:-1])
            return "is missing", f"add it: {_described(owner, str(location[-1]))}"
        case "extra_forbidden":
            owner = _model_at(model, location[:-1])
            return "unknown field", nearest(str(location[-1]), list(_fields(owner)))
        case "string_pattern_mismatch":
            fault, remedy = PATTERN_WORDS[context["pattern"]]
            return f"{shown(value)} {fault}", remedy
        case "literal_error":
            owner = _model_at(model, _without_index(location)[:-1])
            return _not_listed(value, _options(_fields(owner)[_without_index(location)[-1]].annotation))
    return _by_type(details["type"], value, context) or (details["msg"], "correct it")


def _not_listed(value: Any, options: list[str]) -> Words:
    if len(options) == 1:
        return f"is {shown(value)}", f"write {options[0]}"
    remedy = nearest(value, options) if isinstance(value, str) else "write one of them"
    return f"is {shown(value)}, not one of {', '.join(options)}", remedy


def _without_index(location: tuple[int | str, ...]) -> tuple[str, ...]:
    return tuple(step for step in location if isinstance(step, str))


def _options(annotation: Any) -> list[str]:
    """Returns the values of the Literal in a field's annotation."""
    if get_origin(annotation) is Literal:
        return list(get_args(annotation))
    return [word for inner in get_args(annotation) for word in _options(inner)]


def _by_type(name: str, value: Any, context: Mapping[str, Any]) -> Words | None:
    words = WRONG_TYPE.get(name)
    if words is not None:
        return words(value)
    bound = BOUNDS.get(name)
    if bound is not None:
        fault, remedy, key = bound
        limit = shown(_tidy(context[key]))
        return f"{shown(value)} is {fault} {limit}", f"{remedy} {limit}"
    length = LENGTHS.get(name)
    if length is not None:
        unit, remedy, key = length
        return f"has {len(value)} {unit}", f"{remedy} {context[key]}"
    return None


BOUNDS: dict[str, tuple[str, str, str]] = {
    "greater_than_equal": ("less than", "use at least", "ge"),
    "less_than_equal": ("more than", "use at most", "le"),
    "greater_than": ("not more than", "use more than", "gt"),
    "less_than": ("not less than", "use less than", "lt"),
}
LENGTHS: dict[str, tuple[str, str, str]] = {
    "string_too_long": ("characters", "use at most", "max_length"),
    "string_too_short": ("characters", "use at least", "min_length"),
    "too_long": ("entries", "keep at most", "max_length"),
    "too_short": ("entries", "specify at least", "min_length"),
}


def _not_text(value: Any) -> Words:
    if isinstance(value, bool):
        return f"{shown(value)} is a boolean, as are yes, no, on and off in YAML", "put it in quotes"
    if value is None:
        return _describe(value), 'write a string, in quotes if it is "null" or "~"'
    return _describe(value), "write a string" if isinstance(value, dict | list | tuple) else "put it in quotes"


def _describe(value: Any, its_kind: str = "") -> str:
    """Returns text like ``1 is a number``, or ``is a list`` for a value that is shown only as its kind."""
    subject = "" if shown(value) == kind(value) else f"{shown(value)} "
    return f"{subject}is {its_kind or kind(value)}"


def _not_integer(value: Any) -> Words:
    return _describe(value, _plain_kind(value)), "write an integer, without quotes or fraction"


def _not_number(value: Any) -> Words:
    return _describe(value, _plain_kind(value)), "write a number, without quotes"


def _plain_kind(value: Any) -> str:
    return "not an integer" if isinstance(value, float) else f"{kind(value)}, not a number"


def _not_mapping(value: Any) -> Words:
    return f"is {kind(value)}", "write a mapping (key: value)"


def _not_list(value: Any) -> Words:
    return f"is {kind(value)}", "write a list ([…], or lines that begin with -)"


WRONG_TYPE: dict[str, Callable[[Any], Words]] = {
    "string_type": _not_text,
    "int_type": _not_integer,
    "int_parsing_size": _not_integer,
    "float_type": _not_number,
    "finite_number": lambda value: (f"{value} is not finite", "use a finite number"),
    "bool_type": lambda value: (_describe(value), "write true or false"),
    "dict_type": _not_mapping,
    "mapping_type": _not_mapping,
    "model_type": _not_mapping,
    "tuple_type": _not_list,
}


def _tidy(number: Any) -> Any:
    return int(number) if isinstance(number, float) and number.is_integer() else number


def _model_at(model: type[BaseModel], location: Iterable[int | str]) -> type[BaseModel]:
    """Returns the class of the manifest's part at ``location``. Indices and keys of collections are skipped."""
    steps = iter(location)
    for step in steps:
        if isinstance(step, str):
            annotation = _fields(model)[step].annotation
            model = next(_models_in(annotation))
            if get_origin(annotation) is Mapping:
                next(steps, None)
    return model


def _models_in(annotation: Any) -> Iterator[type[BaseModel]]:
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        yield annotation
    elif get_origin(annotation) in (Union, types.UnionType, tuple, Mapping, Annotated):
        for inner in get_args(annotation):
            yield from _models_in(inner)


def _fields(model: type[BaseModel]) -> dict[str, Any]:
    return {field.alias or name: field for name, field in model.model_fields.items()}


def _described(model: type[BaseModel], key: str) -> str:
    return str(_fields(model)[key].description).rstrip(".")
