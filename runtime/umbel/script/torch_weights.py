"""The weights of a script's torch module. Using this module imports torch."""

import contextlib
import copy
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any

import torch

from umbel.common.contracts import failure_codes
from umbel.frameworks.torch.loss_weights import compare_with_checkpoint, find_loss_weights, select_kept
from umbel.frameworks.torch.optimizer_steps import OptimizerSteps
from umbel.frameworks.torch.tensors import (
    as_received,
    as_sent,
    as_tensor,
    group_tied_names,
    refuse_offloaded,
    refuse_sharded,
    unwrapped_state_dict,
)
from umbel.script.checksums import is_on_gpu, take_checksums
from umbel.script.errors import CodedScriptError, FrozenChanged, ScriptError
from umbel.script.frozen_check import WeightSample, sample_index
from umbel.script.messages import ModelDescription, ScriptTask
from umbel.script.weights import Named, Reader, Weights
from umbel.sdk.context import Context, call_of
from umbel.sdk.reported_metrics import Remark

RUNNING_STATISTICS = ("running_mean", "running_var", "num_batches_tracked")


class TorchWeights(Weights):
    """A module's parameters and buffers, by the names that they have at the start of the loop.

    A tensor with infinities, such as a mask, cannot be averaged, so it stays in the silo. So do the frozen weights of
    a peft model, also inside another module, unless the job's model has them. Other frozen weights stay only with
    ``send_frozen=False``, because the script may train them later. The class weights of a loss keep the silo's values;
    see `loss_weights`.
    """

    def __init__(self, module: torch.nn.Module, *, send_frozen: bool = True) -> None:
        refuse_sharded(module, "is sharded, which is not supported for scripts; use `federate` with `parallel`")
        refuse_offloaded(module)
        if isinstance(module, torch.nn.parallel.DistributedDataParallel):
            module = module.module
        self._module = module
        self.model = module
        tensors = unwrapped_state_dict(module)
        for name in (name for name, tensor in tensors.items() if tensor.layout != torch.strided):
            raise CodedScriptError(failure_codes.SPARSE_TENSOR, repr(name))
        tensors = {name: tensor for name, tensor in tensors.items() if _is_finite(tensor)}
        self._initial_tensors = tensors
        self._uploaded: dict[torch.Tensor, torch.Tensor] = {}  # the host's values of a GPU's tensors, after `set`
        self._loss_weights = find_loss_weights(module, tensors)
        self._received: dict[str, torch.Tensor] = {}  # the job's values of the tensors in `own_names`
        parameters = set(module.parameters())
        in_peft = {weight for part in module.modules() if hasattr(part, "peft_config") for weight in part.parameters()}
        untrained = {name for name, tensor in tensors.items() if tensor in parameters and not tensor.requires_grad}
        frozen = {name for name in untrained if not send_frozen or tensors[name] in in_peft}
        self.description = ModelDescription(
            shapes={name: _get_sent_shape(tensor) for name, tensor in tensors.items()},
            tied=group_tied_names(tensors),
            buffers={name for name, tensor in tensors.items() if tensor not in parameters},
            frozen=frozen,
            addresses={name: tensor.data_ptr() for name, tensor in tensors.items()},
            send_frozen=send_frozen,
            sent_frozen=untrained - frozen,
        )

    def resize(self, shapes: Mapping[str, tuple[int, ...]]) -> None:
        for name, tensor in self._find_tensors().items():
            if name in shapes and shapes[name] != _get_sent_shape(tensor):
                tensor.data = tensor.new_zeros(shapes[name][: tensor.dim()] if tensor.is_complex() else shapes[name])

    def keep_own_values(self, local_parameters: Sequence[str]) -> None:
        self.own_names = select_kept(self._loss_weights, local_parameters)

    def compare_own_values(self) -> Collection[Remark]:
        return compare_with_checkpoint(self._find_tensors(), self._received)

    def find_plain_buffers(self) -> Collection[str]:
        statistics = {
            getattr(layer, name, None)
            for layer in self._module.modules()
            if hasattr(layer, "track_running_stats")
            for name in RUNNING_STATISTICS
        }
        tensors = self._find_tensors()
        return {name for name in self.description.buffers if tensors[name] not in statistics}

    def _find_tensors(self) -> dict[str, torch.Tensor]:
        """Returns the current tensors by their initial names. Raises ScriptError if a trained one would not be sent."""
        # Moving the module replaces its buffers, so they are looked up anew. Pruning gives a parameter another name, so
        # a name that is gone keeps its initial tensor.
        current = unwrapped_state_dict(self._module)
        tensors = {name: current.get(name, initial) for name, initial in self._initial_tensors.items()}
        sent = set(tensors.values())
        if self._dtypes:  # the job's model is known, and with it which frozen weights are sent after all
            sent -= {tensors[name] for name in self.description.frozen}
            sent |= {tensors[name] for name in self._dtypes}
        for name, tensor in current.items():
            if tensor.requires_grad and tensor not in sent:
                if name in self.description.frozen and not self.description.send_frozen:
                    raise FrozenChanged(name, has_other_values=False)
                raise ScriptError(f"{name!r} is trained, but is not in the job's model; set it up before `rounds`")
        return tensors

    def _make_reader(self) -> Reader:
        tensors = self._find_tensors() | self._received
        return lambda name: as_sent(self._copy_if_resizable(name, tensors[name]))

    def _copy_if_resizable(self, name: str, tensor: torch.Tensor) -> torch.Tensor:
        """torch never again resizes memory that NumPy has viewed, but a layer may resize its buffer."""
        return tensor.clone() if name in self.description.buffers and tensor.is_cpu else tensor

    def _make_reader_into(self, targets: Mapping[str, Any]) -> Reader:
        tensors = self._find_tensors() | self._received
        read_copy = self._make_reader()

        def read(name: str) -> Any:
            tensor = tensors[name]
            if name in targets and is_on_gpu(tensor):
                target = as_tensor(targets[name])
                if (target.dtype, target.shape) == (tensor.dtype, tensor.shape):
                    target.copy_(tensor.detach())
                    return targets[name]
            return read_copy(name)

        return read

    def _make_reader_after_set(self) -> Reader:
        uploaded = self._uploaded
        self._uploaded = {}  # so that the host's arrays are freed with the reader
        read_copy = self._make_reader()
        tensors = self._find_tensors() | self._received if uploaded else {}

        def read(name: str) -> Any:
            tensor = tensors.get(name)
            if tensor is None or tensor not in uploaded:
                return read_copy(name)
            return as_sent(uploaded[tensor].to(tensor.dtype))

        return read

    def _check_on_gpu(self, names: Collection[str]) -> Mapping[str, bytes]:
        tensors = self._find_tensors() if names else {}
        on_gpu = [name for name in names if is_on_gpu(tensors[name])]
        return dict(zip(on_gpu, take_checksums([tensors[name] for name in on_gpu]), strict=True))

    def take_checksum(self) -> bytes | None:
        if not any(map(is_on_gpu, self._initial_tensors.values())):
            return None
        tensors = self._find_tensors() | self._received
        return b"".join(take_checksums([self._copy_if_resizable(name, tensors[name]) for name in self._dtypes]))

    def take_untrained_checksums(self) -> dict[str, bytes]:
        tensors = self._find_tensors()
        buffers = self.description.buffers
        names = [name for name in self._dtypes if name not in buffers and not tensors[name].requires_grad]
        return dict(zip(names, take_checksums([tensors[name] for name in names]), strict=True))

    def describe_copy(self, module: torch.nn.Module) -> TorchWeights | None:
        """Returns the same weights of another module, or None if that has other tensors."""
        tensors = unwrapped_state_dict(module)
        if any(name not in tensors or tensors[name].shape != own.shape for name, own in self._initial_tensors.items()):
            return None
        if len(tensors) != len(unwrapped_state_dict(self._module)):
            return None
        other = copy.copy(self)
        other._module = module  # noqa: SLF001
        other._initial_tensors = {name: tensors[name] for name in self._initial_tensors}  # noqa: SLF001
        return other

    def shares_tensors(self, other: TorchWeights) -> bool:
        return all(tensor is other._initial_tensors[name] for name, tensor in self._initial_tensors.items())

    def _probe(self, names: Collection[str]) -> Iterator[tuple[str, WeightSample]]:
        tensors = self._find_tensors()
        samples = [tensors[name].detach()[sample_index(tensors[name].shape)] for name in names]
        for name, checksum in zip(names, take_checksums(samples), strict=True):
            tensor = tensors[name]
            # Autograd's counter has no public name. It misses writes through `.data`, and inference tensors lack it.
            writes = 0 if tensor.is_inference() else tensor._version
            yield name, WeightSample(checksum, tensor.requires_grad, writes)

    def _set(self, arrays: Named) -> None:
        tensors = self._find_tensors()
        self._uploaded = {}
        for name, array in arrays:
            value = as_received(array, tensors[name])
            if name in self.own_names:
                self._received[name] = value.to(tensors[name].dtype, copy=True)
            else:
                tensors[name].detach().copy_(value)
                if is_on_gpu(tensors[name]) and value.shape == tensors[name].shape:
                    self._uploaded[tensors[name]] = value

    def check_optimizers(self, objects: Iterable[Any]) -> None:
        parameters = set(self._module.parameters())
        for tensor in _iter_optimized_tensors(objects):
            if tensor.requires_grad and tensor not in parameters:
                raise CodedScriptError(
                    failure_codes.PARAMETER_OUTSIDE_MODEL,
                    f"one of shape {tuple(tensor.shape)}; put two networks into one ModuleDict, and the head of a loss "
                    "into an attribute of the model, or of its first layer if it is a Sequential",
                )

    def watch(self, task: ScriptTask, correction: Named, until: contextlib.ExitStack) -> None:
        tensors = self._find_tensors()
        by_tensor = {tensors[name]: as_received(array, tensors[name]) for name, array in correction}
        self._context = Context(strategy=task.strategy, strategy_parameters=task.parameters)
        mu = task.parameters.get("mu", 0.0)
        steps = OptimizerSteps(self._module, mu, correction=by_tensor, plain_rate=task.plain_rate, ctx=self._context)
        self._steps = until.enter_context(steps)

    def get_watched_steps(self) -> tuple[int, Sequence[str], Collection[Remark]]:
        corrected = [name for name, tensor in self._find_tensors().items() if tensor in self._steps.corrected]
        return self._steps.max_per_parameter, corrected, call_of(self._context).report.remarks


def _is_finite(tensor: torch.Tensor) -> bool:
    """A finite sum proves it, and takes a fraction of the time and memory of `isfinite`. A sum may also overflow."""
    has_finite_sum = tensor.element_size() > 1 and tensor.detach().sum().isfinite()  # float8 has no sum
    return bool(has_finite_sum or tensor.isfinite().all())


def _get_sent_shape(tensor: torch.Tensor) -> tuple[int, ...]:
    """A complex tensor is sent with one more axis, for its real and imaginary parts."""
    return (*tensor.shape, 2) if tensor.is_complex() else tuple(tensor.shape)


def _iter_optimized_tensors(objects: Iterable[Any]) -> Iterator[torch.Tensor]:
    """Yields the parameters of those objects that are optimizers."""
    for candidate in objects:
        for group in getattr(candidate, "param_groups", ()):
            yield from group["params"]
