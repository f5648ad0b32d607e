"""Unpickles a silo's stored state, whose classes may have moved. It is also a ``pickle_module`` for `torch.load`."""

import pickle
from typing import IO, Any

MOVED_MODULES = {
    "umbel.sdk.adapters.lasting.attributes": "umbel.frameworks.inferred.attributes",
    "umbel.sdk.adapters.lasting.lightning_epochs": "umbel.frameworks.inferred.lightning.epochs",
}


class Unpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:
        return super().find_class(MOVED_MODULES.get(module, module), name)


def load(file: IO[bytes], **options: Any) -> Any:
    return Unpickler(file, **options).load()
