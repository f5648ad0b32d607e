"""Turns each `backward` into per-example gradients, and keeps autograd's own gradient out of ``.grad``.

Opacus computes them, layer by layer. Its own hooks are not used: they fail on in-place operations, skip layers in
evaluation mode, and take whatever is in a tensor's first dimension for the examples.

They are built for a few rows at a time, because all of them would take the model's memory once for each row. Until
then, a layer's inputs and the gradient at its output are kept, unless its gradients are smaller than those.
"""

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import torch
from opacus.grad_sample import GradSampleModule
from opacus.grad_sample.functorch import ft_compute_per_sample_gradient, prepare_layer
from opacus.layers.dp_rnn import DPRNNBase
from opacus.validators import ModuleValidator
from torch import Tensor, nn
from torch.nn.utils.rnn import PackedSequence

from umbel.frameworks.common import dp_sgd_refusals as refusals
from umbel.frameworks.common.dp_sgd_refusals import refusal
from umbel.frameworks.torch.device_memory import reraise_gpu_failure
from umbel.frameworks.torch.dp_sgd.batches import DrawnBatch, LoaderProxy
from umbel.frameworks.torch.dp_sgd.clipping import at_least_float32, combine_norms
from umbel.frameworks.torch.dp_sgd.limits import MicrobatchLimits
from umbel.sdk.api import Unsupported

SAMPLERS = GradSampleModule.GRAD_SAMPLERS
# Relative errors of a sum: in float32, and in half precision or a GPU's TF32.
FLOAT32_TOLERANCE = 1e-4
LOW_PRECISION_TOLERANCE = 5e-2
ROWS_AT_ONCE = 32  # on a CPU; about as many gradients as the `Probe` holds anyway


@dataclass
class RowGradients:
    """The gradients of some rows of a batch.

    Attributes:
        by_example: Maps each parameter to its gradients, with one row per example.
    """

    rows: range
    by_example: dict[Tensor, Tensor] = field(default_factory=dict)

    def norms(self) -> Tensor:
        """Returns the norm of each row's gradient over all parameters."""
        norms = [_row_norms(rows) for rows in self.by_example.values()]
        return combine_norms(norms) if norms else torch.zeros(len(self.rows), dtype=torch.float64)


@dataclass
class BackwardPass:
    """What the hooks have recorded in one call of `backward`.

    Attributes:
        rows_at_once: The number of rows whose gradients may exist at a time.
        layers: For each call of a layer, a function that returns the per-example gradients of a slice of the rows.
        squared_output_norms: For each call of a layer, each row's squared norm of the gradient at its output.
        batch_gradients: Autograd's own gradient of each parameter, which is not clipped and serves only as a check.
        accumulates: Whether the call writes to ``.grad``, which `torch.autograd.grad` does not.
    """

    batch: DrawnBatch
    names: dict[Tensor, str]
    rows_at_once: int
    layers: list[Callable[[slice], dict[Tensor, Tensor]]] = field(default_factory=list)
    squared_output_norms: list[Tensor] = field(default_factory=list)
    batch_gradients: dict[Tensor, Tensor] = field(default_factory=dict)
    accumulates: bool = False
    tolerance: float = FLOAT32_TOLERANCE

    def iter_chunks(self, size: int | None = None) -> Iterator[RowGradients]:
        """Yields the gradients of ``size`` rows at a time. After the last, it raises Unsupported unless they add up to
        autograd's own."""
        sums: dict[Tensor, Tensor] = {}
        norm_sum: Tensor | float = 0.0
        for row_slice in _slices(self.batch.rows, size or self.rows_at_once):
            chunk = RowGradients(range(self.batch.rows)[row_slice])
            for layer_gradients in self.layers:
                for parameter, rows in layer_gradients(row_slice).items():
                    # A tied weight, or a layer that is called several times, has several contributions.
                    earlier = chunk.by_example.get(parameter)
                    chunk.by_example[parameter] = rows if earlier is None else earlier + rows
            for parameter, rows in chunk.by_example.items():
                total = rows.sum(0, dtype=at_least_float32(rows))
                sums[parameter] = total + sums[parameter] if parameter in sums else total
            norm_sum = chunk.norms().sum() + norm_sum
            yield chunk
        self._check_sums(sums, self.tolerance * float(norm_sum) + 1e-12)

    def _check_sums(self, sums: dict[Tensor, Tensor], allowed: float) -> None:
        """A difference means that the loss uses a parameter outside its layer, as an L2 penalty does."""
        errors = {p: (sums[p] - expected).norm() for p, expected in self.batch_gradients.items() if p in sums}
        device = next((error.device for error in errors.values()), None)
        values = torch.stack([error.to(device) for error in errors.values()]).tolist() if errors else []
        error_of = dict(zip(errors, values, strict=True))
        for parameter in self.batch_gradients:
            if parameter not in sums or error_of[parameter] > allowed:
                raise refusal(refusals.OUTSIDE_LAYER, self.names[parameter])


class PerExampleHooks:
    """A set of hooks that compute the gradient of each example.

    Args:
        on_backward: Called at the end of each ``backward`` through the module, while the hooks are ``attached``.
        exact: Whether the caller ensures full float32 precision, so that a GPU gets the same tolerance as a CPU.

    Raises:
        Unsupported: Per-example gradients cannot be computed for this module.
    """

    def __init__(
        self, module: nn.Module, batches: LoaderProxy, on_backward: Callable[[BackwardPass], None], exact: bool = False
    ) -> None:
        _check_layers(module)
        self._layers = {layer: _describe_layer(path, layer) for path, layer in _find_trained_layers(module, "")}
        self._names = {p: repr(name) for name, p in module.named_parameters() if p.requires_grad}
        self._module = module
        self._batches = batches
        self._on_backward = on_backward
        self._exact = exact
        self._running: BackwardPass | None = None
        self._recurrent = [layer for layer in module.modules() if isinstance(layer, DPRNNBase)]
        self._order: Tensor | None = None  # of the examples, while a recurrent layer reads a packed sequence

    @contextlib.contextmanager
    def attached(self) -> Iterator[None]:
        def after_forward(layer: nn.Module, inputs: tuple[Any, ...], output: Any) -> Any:
            """Handles the forward pass of the original module's layers only.

            A copy of the module has this hook too. A method would be copied with all that it refers to.
            """
            return self._after_forward(layer, inputs, output) if layer in self._layers else None

        def before_recurrent(_: nn.Module, inputs: tuple[Any, ...]) -> None:
            if inputs:
                packed = inputs[0]
                if isinstance(packed, PackedSequence):
                    order = packed.sorted_indices
                    self._order = torch.arange(int(packed.batch_sizes[0])) if order is None else order

        def after_recurrent(*_: Any) -> None:
            self._order = None

        with contextlib.ExitStack() as stack:
            for layer in self._recurrent:
                stack.enter_context(layer.register_forward_pre_hook(before_recurrent))
                stack.enter_context(layer.register_forward_hook(after_recurrent))
            # A layer for which Opacus has no formula is differentiated by functorch.
            for layer in (layer for layer in self._layers if _grad_sampler(layer) is ft_compute_per_sample_gradient):
                with _refuse_on_failure(self._layers[layer]):
                    prepare_layer(layer)
                stack.callback(vars(layer).pop, "ft_compute_sample_grad", None)
            for layer in self._layers:
                stack.enter_context(layer.register_forward_hook(after_forward, prepend=True))
            for parameter in self._names:
                stack.enter_context(parameter.register_hook(partial(self._withhold_gradient, parameter)))
                stack.enter_context(parameter.register_post_accumulate_grad_hook(self._note_accumulation))
            yield

    def _after_forward(self, layer: nn.Module, inputs: tuple[Any, ...], output: Any) -> Any:
        if not torch.is_grad_enabled() or not any(p.requires_grad for p in layer.parameters()):
            return None
        if not isinstance(output, Tensor) or not inputs or not all(isinstance(part, Tensor) for part in inputs):
            raise refusal(refusals.NO_GRADIENTS, self._layers[layer])
        if output.requires_grad:
            output = output.clone() if output._is_view() else output  # a view loses its hooks if changed in place
            activations = [part.detach() for part in inputs]
            output.register_hook(partial(self._record_layer, layer, activations, self._batches.current, self._order))
        return output

    def _record_layer(
        self,
        layer: nn.Module,
        activations: list[Tensor],
        batch: DrawnBatch | None,
        order: Tensor | None,
        gradient: Tensor,
    ) -> None:
        """Called by autograd with the ``gradient`` at a layer's output. The rest was saved in the forward pass."""
        backward = self._current_pass()
        name = self._layers[layer]
        if batch is not backward.batch:
            raise refusal(refusals.OTHER_DATA)
        if order is not None and len(gradient) <= len(order):
            activations = [_unpack_time_step(tensor, order) for tensor in activations]
            gradient = _unpack_time_step(gradient, order)
        # Row i has to be example i. Only an EmbeddingBag gets the indices of all examples in one flat tensor.
        inputs_fit = isinstance(layer, nn.EmbeddingBag) or activations[0].shape[:1] == (batch.rows,)
        if not inputs_fit or gradient.shape[:1] != (batch.rows,):
            raise refusal(refusals.ROWS, name)
        if not self._exact and (gradient.element_size() < 4 or gradient.device.type != "cpu"):
            backward.tolerance = LOW_PRECISION_TOLERANCE
        backward.squared_output_norms.append(_row_norms(gradient.detach()).square())
        compute = partial(_compute_layer_gradients, layer, name, activations, gradient.detach())
        # Keep whichever is smaller: what the gradients are computed from, as for a wide linear layer, or the gradients
        # themselves, as for a convolution of large images.
        num_weights = sum(parameter.numel() for parameter in layer.parameters() if parameter.requires_grad)
        if batch.rows * num_weights > sum(tensor.numel() for tensor in (*activations, gradient)):
            backward.layers.append(compute)
            return
        chunks = [compute(row_slice) for row_slice in _slices(batch.rows, backward.rows_at_once)]
        computed = chunks[0] if len(chunks) == 1 else {p: torch.cat([chunk[p] for chunk in chunks]) for p in chunks[0]}
        backward.layers.append(lambda row_slice: {parameter: rows[row_slice] for parameter, rows in computed.items()})

    def _withhold_gradient(self, parameter: Tensor, gradient: Tensor) -> Tensor:
        """Lets zeros go into ``.grad``, in place of the gradient without clipping and noise."""
        # Two hooks are those of `attached`.
        if len(parameter._backward_hooks or ()) + len(parameter._post_accumulate_grad_hooks or ()) > 2:
            raise refusal(refusals.HOOK, self._names[parameter])
        self._current_pass().batch_gradients[parameter] = gradient.detach()
        return torch.zeros_like(gradient)

    def _note_accumulation(self, parameter: Tensor) -> None:
        self._current_pass().accumulates = True

    def _current_pass(self) -> BackwardPass:
        """Returns the call of `backward` that is running, which begins with the first hook."""
        batch = self._batches.current
        if batch is None or batch.used:
            raise refusal(refusals.OTHER_DATA)
        if self._running is None or self._running.batch is not batch:
            limits = MicrobatchLimits.of(self._module, batch.rows)  # only now, since `train` may have moved the module
            rows_at_once = limits.count_full_gradients(self._module) if limits.on_gpu else ROWS_AT_ONCE
            self._running = BackwardPass(batch, self._names, rows_at_once)
            # Autograd runs this after the last hook, before `backward` returns to the script.
            torch.autograd.Variable._execution_engine.queue_callback(self._finish_pass)
        return self._running

    @torch.no_grad()  # type: ignore[untyped-decorator]
    def _finish_pass(self) -> None:
        backward = self._current_pass()
        self._running = None
        backward.batch.used = True
        if not backward.accumulates:
            raise refusal(refusals.NOT_BACKWARD)
        self._on_backward(backward)


def _grad_sampler(layer: nn.Module) -> Any:
    """Returns the function that computes a layer's per-example gradients. Those of Opacus pad only with zeros."""
    pads_with_zeros = getattr(layer, "padding_mode", "zeros") == "zeros"
    return SAMPLERS[type(layer)] if type(layer) in SAMPLERS and pads_with_zeros else ft_compute_per_sample_gradient


def _unpack_time_step(rows: Tensor, order: Tensor) -> Tensor:
    """Returns one time step of a packed sequence in the batch's order, with zeros for the examples that have ended.

    Args:
        order: The example indices from longest to shortest. With [2, 0, 1], the rows [a, b] become [b, 0, a].
    """
    return rows.new_zeros(len(order), *rows.shape[1:]).index_copy_(0, order[: len(rows)].to(rows.device), rows)


def _slices(rows: int, size: int) -> list[slice]:
    return [slice(start, start + size) for start in range(0, rows, size)]


def _compute_layer_gradients(
    layer: nn.Module, name: str, activations: list[Tensor], gradient: Tensor, rows: slice
) -> dict[Tensor, Tensor]:
    """Returns the per-example gradients of these ``rows`` for one call of a layer. Raises Unsupported."""
    dtype = next(p.dtype for p in layer.parameters() if p.requires_grad)
    with _refuse_on_failure(name), torch.autocast(gradient.device.type, enabled=False):
        if isinstance(layer, nn.EmbeddingBag):
            # The last bag reaches to the end of the indices, so those of later rows are cut off.
            indices, offsets = activations
            inputs = [indices[: offsets[rows.stop]] if rows.stop < len(offsets) else indices, offsets[rows]]
        else:
            inputs = [tensor[rows] if tensor.shape[:1] == gradient.shape[:1] else tensor for tensor in activations]
        inputs = [tensor.to(dtype) if tensor.is_floating_point() else tensor for tensor in inputs]
        gradients = _grad_sampler(layer)(layer, inputs, gradient[rows].to(dtype))
    if isinstance(layer, nn.Embedding) and layer.padding_idx is not None:
        gradients[layer.weight][:, layer.padding_idx] = 0  # which Opacus would train
    return {parameter: values.detach() for parameter, values in gradients.items() if parameter.requires_grad}


def _row_norms(rows: Tensor) -> Tensor:
    flat = rows.reshape(len(rows), -1)
    norms: Tensor = torch.linalg.vector_norm(flat, dim=1, dtype=at_least_float32(flat))
    return norms


@contextlib.contextmanager
def _refuse_on_failure(layer: str) -> Iterator[None]:
    try:
        yield
    except Unsupported:
        raise
    except (RuntimeError, TypeError, ValueError) as error:
        reraise_gpu_failure(error)
        raise refusal(refusals.NO_GRADIENTS, layer) from error


def _find_trained_layers(module: nn.Module, path: str) -> Iterator[tuple[str, nn.Module]]:
    """Yields the layers with trained parameters. One that Opacus does not know counts as one with its children."""
    if any(p.requires_grad for p in module.parameters(recurse=False)) and not isinstance(module, DPRNNBase):
        yield path, module
        if type(module) not in SAMPLERS:
            return
    for name, child in module.named_children():
        yield from _find_trained_layers(child, f"{path}.{name}".lstrip("."))


def _check_layers(module: nn.Module) -> None:
    for path, layer in module.named_modules():
        if not any(p.requires_grad for p in layer.parameters(recurse=False)):
            continue
        validator = ModuleValidator.VALIDATORS.get(type(layer))
        # Opacus refuses every BatchNorm. `ModuleGuard` refuses only one that uses the batch's statistics.
        if validator and not isinstance(layer, nn.modules.batchnorm._BatchNorm) and validator(layer):
            raise refusal(refusals.LAYER, _describe_layer(path, layer))
        if isinstance(layer, nn.Embedding | nn.EmbeddingBag) and layer.sparse:
            raise refusal(refusals.SPARSE, _describe_layer(path, layer))
        if any(p.is_complex() for p in layer.parameters(recurse=False)):
            raise refusal(refusals.NO_GRADIENTS, _describe_layer(path, layer))


def _describe_layer(path: str, layer: nn.Module) -> str:
    return f"the {type(layer).__name__} {path!r}" if path else f"the {type(layer).__name__}"
