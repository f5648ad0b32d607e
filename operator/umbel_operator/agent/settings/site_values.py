"""Types of values that several sections of the site file use."""

import ipaddress
import re
from typing import Annotated

from pydantic import AfterValidator, Field
from pydantic_core import PydanticCustomError

from umbel.common.contracts.script_command import LONGEST_REFERENCE
from umbel.manifest.errors import shown
from umbel.manifest.fields.scalars import Integer


def wrong(fault: str, remedy: str) -> PydanticCustomError:
    return PydanticCustomError("umbel", "{fault}; {remedy}", {"fault": fault, "remedy": remedy})


def _pattern(text: str) -> str:
    if not text or any(ord(c) <= 32 or ord(c) == 127 for c in text):
        raise wrong(f"{shown(text)} is not a valid pattern", "use a name or a pattern like acme-*, without spaces")
    return text


def _network(text: str) -> str:
    try:
        return str(ipaddress.ip_network(text))
    except ValueError as error:
        raise wrong(f"{shown(text)} is not a valid CIDR range ({error})", "use a value like 10.1.0.0/16") from None


def _inside(text: str) -> str:
    if text.startswith("/") or ".." in text.split("/"):
        raise wrong(f"{shown(text)} is not a path inside the volume", "use a value like scans/2026")
    return text


def _absolute(text: str) -> str:
    if not text.startswith("/") or "\0" in text or ".." in text.split("/"):
        raise wrong(f"{shown(text)} is not an absolute path", "use a value like /srv/umbel/venv/bin/python")
    return text


def _variable(text: str) -> str:
    if not text.replace("_", "a").isalnum() or text[0].isdigit() or not text.isascii():
        raise wrong(f"{shown(text)} is not a valid variable name", "use a value like HTTPS_PROXY")
    return text


def _key(text: str) -> str:
    if not re.fullmatch(r"[-._a-zA-Z0-9]+", text):
        raise wrong("is not a valid Secret key", "use letters, digits, '-', '_' and '.'")
    return text


EVERY: tuple[str, ...] = ("*",)
SecretKey = Annotated[str, Field(strict=True, max_length=253), AfterValidator(_key)]
Pattern = Annotated[str, Field(strict=True, min_length=1, max_length=512), AfterValidator(_pattern)]
Patterns = Annotated[tuple[Pattern, ...], Field(max_length=256)]
CommandPattern = Annotated[str, Field(strict=True, min_length=1, max_length=LONGEST_REFERENCE)]
Cidr = Annotated[str, Field(strict=True, max_length=64), AfterValidator(_network)]
Port = Annotated[Integer, Field(ge=1, le=65535)]
SubPath = Annotated[str, Field(strict=True, max_length=1024), AfterValidator(_inside)]
Variable = Annotated[str, Field(strict=True, min_length=1, max_length=253), AfterValidator(_variable)]
Folder = Annotated[str, Field(strict=True, min_length=1, max_length=4096), AfterValidator(_absolute)]
