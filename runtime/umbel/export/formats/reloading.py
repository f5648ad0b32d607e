"""Loads a folder of Hugging Face as its user will, and compares the result with the trained model.

`from_pretrained` gives random values to a tensor that the folder lacks, and only logs that. So saving proves nothing.
"""

from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import torch

from umbel.errors import UmbelError, described
from umbel.export.formats.classes import format_import, is_installed
from umbel.frameworks.torch.loading import without_replaced
from umbel.frameworks.torch.tensors import as_sent, unwrapped_state_dict
from umbel.tensors.frozen import digest

LONGEST_CAUSE = 300  # characters; torch lists every tensor that does not fit


class LoadsOtherModel(UmbelError):
    """The error that a folder does not load as the trained model. The text says how they differ."""


@dataclass(frozen=True)
class LoadingCall:
    """A call of ``from_pretrained``, or of a class that has none, such as SentenceTransformer. The card shows the same
    call that was checked."""

    loader: Any
    options: dict[str, Any]

    def load(self, folder: Path) -> Any:
        """Loads the model from ``folder``.

        Raises:
            LoadsOtherModel: If loading raises any exception.
        """
        # A trainer has just set the script's seed again, with which a missing tensor would get its old values.
        torch.seed()
        try:
            return getattr(self.loader, "from_pretrained", self.loader)(str(folder), **self.options)
        except Exception as error:  # each library has its own exceptions
            raise LoadsOtherModel(f"loading it raises {described(error)[:LONGEST_CAUSE]}") from None

    def format_lines(self, variable: str) -> list[str]:
        function = self.loader.__name__ + (".from_pretrained" if hasattr(self.loader, "from_pretrained") else "")
        arguments = "".join(f", {key}={value!r}" for key, value in self.options.items())
        return [format_import(self.loader), f"{variable} = {function}(folder{arguments})"]

    def list_packages(self) -> list[str]:
        """Returns the package of the loader, unless the job's code defines it."""
        return [self.loader.__module__.partition(".")[0]] if is_installed(self.loader) else []


def find_differing(trained: Any, reloaded: Any, ignored: Collection[str] = ()) -> dict[str, torch.Tensor]:
    """Returns the trained tensors that have different values after loading.

    Args:
        ignored: The names of submodules that need not be equal.

    Raises:
        LoadsOtherModel: If the models differ in more than values.
    """
    if not isinstance(reloaded, torch.nn.Module):
        raise LoadsOtherModel(f"it loads as a {type(reloaded).__name__}")
    layers = dict(reloaded.named_modules())
    for name, layer in trained.named_modules():
        is_compiled = hasattr(layer, "_orig_mod")
        if name in layers and not is_compiled and type(layers[name]).__name__ != type(layer).__name__:
            raise LoadsOtherModel(f"{name!r} is a {type(layer).__name__}, but loads as a {type(layers[name]).__name__}")
    expected = without_replaced(unwrapped_state_dict(trained))
    actual = without_replaced(unwrapped_state_dict(reloaded))
    differing = {}
    for name in sorted(expected.keys() | actual.keys()):
        if any(part in ignored for part in name.split(".")):
            continue
        if name not in expected or name not in actual or expected[name].shape != actual[name].shape:
            raise LoadsOtherModel(f"{name!r} is missing in one of them, or has a different shape")
        if not _has_same_values(expected[name], actual[name]):
            differing[name] = expected[name]
    return differing


def _has_same_values(one: torch.Tensor, other: torch.Tensor) -> bool:
    """Whether two tensors have equal values. Comparing hashes is several times as fast as `torch.equal`."""
    dtype = torch.promote_types(one.dtype, other.dtype)
    return digest(as_sent(one.to(dtype))) == digest(as_sent(other.to(dtype)))


def check_equal(trained: Any, reloaded: Any, ignored: Collection[str] = ()) -> None:
    """Checks that the reloaded model equals the trained model, except in the ``ignored`` submodules.

    Raises:
        LoadsOtherModel: If the models differ.
    """
    differing = find_differing(trained, reloaded, ignored)
    if differing:
        raise LoadsOtherModel(f"{min(differing)!r} gets different values")
