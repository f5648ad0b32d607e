"""A fast dataclass for small values that are created thousands of times per second."""

from dataclasses import dataclass, field
from typing import dataclass_transform


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def value[T](cls: type[T]) -> type[T]:
    """Makes a dataclass that must not be changed. Only the type checker enforces that, because an instance of a frozen
    dataclass takes six times as long to create.
    """
    return dataclass(slots=True, unsafe_hash=True)(cls)
