"""Runs the backbone of a transformers model on several texts at once, so that each text gets its own gradient.

The backbone runs under `torch.func.vmap`, which gives the results of separate calls whatever the model does with its
batch. Each text has its own view of the trained weights, so ordinary autograd returns a gradient for each view.

Two kinds of layers have no rule for vmap, and are trusted to treat each row alone: transformers' own ``sdpa``
attention, and the frozen layers in `ROW_WISE_LAYERS`. They run once on the rows of all texts.
"""

import contextlib
import sys
import warnings
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any
from unittest.mock import patch

import torch
from torch import Tensor, nn
from torch.nn import functional
from torch.overrides import TorchFunctionMode
from transformers import AttentionInterface, AttentionMaskInterface
from transformers.integrations.sdpa_attention import sdpa_attention_forward

from umbel.frameworks.torch.dp_sgd.factors import EMBEDDING_ARGUMENTS

ROW_WISE_LAYERS = (("bitsandbytes.nn", "Linear4bit"),)  # by module and name; a subclass does not count
OUTPUTS = ("last_hidden_state", "pooler_output")


class NotBatchable(Exception):
    """The model has to take one example at a time. The message completes "since"."""


class BatchedBackbone:
    """A model's ``base_model``, with a way to call it under vmap.

    Attributes:
        trained: The backbone's trained parameters.
        row_wise: Its layers that run outside vmap.
        output_type: The class of its result, after the first call.
    """

    def __init__(self, module: Any) -> None:
        self.module = module
        self._caller = _ForwardCaller(module)
        self._named = {name: p for name, p in self._caller.named_parameters() if p.requires_grad}
        self.trained = list(self._named.values())
        self.output_type: Any = dict
        kinds = {getattr(sys.modules.get(package), name, None) for package, name in ROW_WISE_LAYERS}
        self.row_wise = [layer for layer in module.modules() if type(layer) in kinds and _is_frozen(layer)]
        linear = {p for layer in module.modules() if type(layer) is nn.Linear for p in layer.parameters()}
        self._trains_only_linear = linear.issuperset(self.trained)
        self._checkpointed = [layer for layer in module.modules() if hasattr(layer, "gradient_checkpointing")]

    def make_views(self, rows: int) -> list[Tensor]:
        """Returns a leaf for each trained parameter, which repeats it for each row without copying it."""
        return [parameter.detach().expand(rows, *parameter.shape).requires_grad_() for parameter in self.trained]

    def run(self, views: list[Tensor], inputs: Mapping[str, Tensor]) -> dict[str, Tensor]:
        """Returns the backbone's outputs. Inputs and outputs have the dimensions text, 1, and position."""

        def run_one(weights: dict[str, Tensor], text: dict[str, Tensor]) -> dict[str, Tensor]:
            output = torch.func.functional_call(self._caller, weights, (), text)
            if not isinstance(output, Mapping) or not set(output) <= set(OUTPUTS):
                raise NotBatchable("the model's backbone returns more than its last hidden state")
            self.output_type = type(output)
            return dict(output)

        with self._prepared_for_vmap():
            mapped = torch.func.vmap(run_one, randomness="different")
            outputs: dict[str, Tensor] = mapped(dict(zip(self._named, views, strict=True)), dict(inputs))
        return outputs

    @contextlib.contextmanager
    def _prepared_for_vmap(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            stack.enter_context(warnings.catch_warnings())
            warnings.filterwarnings("ignore", "There is a performance drop")
            if AttentionInterface()["sdpa"] is sdpa_attention_forward:
                stack.enter_context(_registered(AttentionInterface, "sdpa", _attend_row_wise))
            for name in ("sdpa", "eager"):
                make_mask = partial(_make_whole_mask, AttentionMaskInterface()[name])
                stack.enter_context(_registered(AttentionMaskInterface, name, make_mask))
            for layer in self.row_wise:
                stack.enter_context(patch.object(layer, "forward", partial(_RowWise.apply, layer.forward)))
            # Checkpointing would recompute a layer outside vmap. The size of a group limits the memory instead.
            for layer in self._checkpointed:
                stack.callback(setattr, layer, "gradient_checkpointing", layer.gradient_checkpointing)
                layer.gradient_checkpointing = False
            # The mode slows each operator down, so it covers only the embedding unless a table may be trained.
            mode = _EmbeddingMode()
            stack.enter_context(_around(self.module.get_input_embeddings(), mode) if self._trains_only_linear else mode)
            yield


class _ForwardCaller(nn.Module):  # type: ignore[misc]
    """Calls the backbone without its own hooks. Those run later, when the model calls the backbone for each text."""

    def __init__(self, backbone: nn.Module) -> None:
        super().__init__()
        self.backbone = backbone

    def forward(self, **inputs: Tensor) -> Any:
        return self.backbone.forward(**inputs, use_cache=False)


class _RowWise(torch.autograd.Function):  # type: ignore[misc]
    """Under vmap, calls a function once with the rows of all texts. Autograd records that call as usual."""

    @staticmethod
    def forward(function: Callable[..., Tensor], *tensors: Tensor) -> Tensor:
        raise NotBatchable("a layer's input does not depend on the text")

    @staticmethod
    def setup_context(ctx: Any, inputs: Any, output: Tensor) -> None:
        pass

    @staticmethod
    def vmap(info: Any, dims: Any, function: Callable[..., Tensor], *tensors: Tensor) -> tuple[Tensor, int]:
        texts = info.batch_size
        by_text = [
            tensor.expand(texts, *tensor.shape) if dim is None else tensor.movedim(dim, 0)
            for tensor, dim in zip(tensors, dims[1:], strict=True)
        ]
        return function(*(tensor.flatten(0, 1) for tensor in by_text)).unflatten(0, (texts, -1)), 0


def _attend_row_wise(
    layer: nn.Module, query: Tensor, key: Tensor, value: Tensor, attention_mask: Tensor | None = None, **options: Any
) -> tuple[Tensor, None]:
    if options.get("position_bias") is not None:
        raise NotBatchable("the model's attention has a position bias")
    settings = {name: option for name, option in options.items() if not isinstance(option, Tensor)}

    def attend(query: Tensor, key: Tensor, value: Tensor, mask: Tensor | None = None) -> Tensor:
        return sdpa_attention_forward(layer, query, key, value, mask, **settings)[0]

    masks = [] if attention_mask is None else [attention_mask.expand(len(query), -1, -1, -1)]
    return _RowWise.apply(attend, query, key, value, *masks), None


def _make_whole_mask(make_mask: Callable[..., Any], *args: Any, **options: Any) -> Any:
    """By default, transformers reads the mask's values to see whether it can be left out, which vmap forbids."""
    return make_mask(*args, **options | {"allow_is_causal_skip": False, "allow_is_bidirectional_skip": False})


@contextlib.contextmanager
def _registered(registry: Any, name: str, function: Callable[..., Any]) -> Iterator[None]:
    original = registry()[name]
    registry.register(name, function)
    try:
        yield
    finally:
        registry.register(name, original)


class _EmbeddingMode(TorchFunctionMode):  # type: ignore[misc]
    """A mode in which embeddings work under vmap."""

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if func is Tensor.requires_grad_:  # checkpointing leaves hooks that call it, which vmap forbids
            return args[0]
        if func is functional.embedding:
            return _look_up(**dict(zip(EMBEDDING_ARGUMENTS, args, strict=False)) | (kwargs or {}))
        return func(*args, **(kwargs or {}))


def _look_up(input: Tensor, weight: Tensor, padding_idx: int | None = None, **options: Any) -> Tensor:
    """vmap's own rule joins the texts' tables into one. ``padding_idx`` would then hold only for the first text, and an
    index beyond the table would reach the next text's gradient."""
    if options.get("max_norm") is not None or options.get("scale_grad_by_freq"):
        raise NotBatchable("an embedding has max_norm or scale_grad_by_freq")
    vectors = weight[input]
    if padding_idx is None:
        return vectors
    return torch.where((input == padding_idx % len(weight))[..., None], vectors.detach(), vectors)


@contextlib.contextmanager
def _around(layer: nn.Module, mode: TorchFunctionMode) -> Iterator[None]:
    """Enters the mode for each call of the layer, with its hooks."""
    with contextlib.ExitStack() as within_call:

        def enter(*_: Any) -> None:
            within_call.enter_context(mode)

        with layer.register_forward_pre_hook(enter), layer.register_forward_hook(lambda *_: within_call.close()):
            yield


def _is_frozen(layer: nn.Module) -> bool:
    return not any(parameter.requires_grad for parameter in layer.parameters())
