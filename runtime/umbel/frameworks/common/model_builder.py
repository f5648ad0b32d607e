"""The interface through which an export gets a client's model as an object of its framework."""

from abc import ABC, abstractmethod
from typing import Any

from umbel.sdk.context import Context


def processor_of(trainer: Any) -> Any:
    """Returns the tokenizer or processor that a `Trainer` of Hugging Face saves with its model, or None."""
    if trainer.processing_class is not None:
        return trainer.processing_class
    return getattr(trainer.data_collator, "tokenizer", None)


class ModelBuilder(ABC):
    """A client whose model is a torch module, a Keras model or an estimator."""

    @abstractmethod
    def build_model(self, ctx: Context) -> Any:
        """Returns the untrained model whose tensors `initial` would return."""

    def find_processor(self, ctx: Context) -> Any:
        """Returns the tokenizer or processor that belongs to the model, if one can be found without data."""
        return None
