"""What survives on a module between the calls of the user's code.

Attributes survive, as in a plain script: counters, the state of metrics, caches. Hooks, wrappers and layers that a call
adds do not, because the next call adds them again. The attributes and flags that such a call has set go with them, or a
library would believe that its hooks are still there.
"""

from collections import deque
from copy import copy
from typing import Any

import torch

CONTAINERS = (dict, list, set, deque)
TORCH_ATTRIBUTES = frozenset(vars(torch.nn.Module()))  # `training`, and the dicts of parameters, buffers, layers, hooks
ACCELERATE_FLAG = "_is_accelerate_prepared"  # with it, the next Accelerator would not prepare the module


class ModuleSnapshot:
    """A module as its factory made it."""

    def __init__(self, module: torch.nn.Module) -> None:
        self._submodules = {path: SubmoduleSnapshot(submodule) for path, submodule in module.named_modules()}

    def remove_additions(self) -> None:
        """Removes added hooks, wrappers and layers, for the next call of the same client."""
        # A library may put its hooks on the layers and its flag on the root, so an addition anywhere clears all flags.
        extended = any(submodule.is_extended() for submodule in self._submodules.values())
        for submodule in self._submodules.values():
            if extended:
                submodule.restore_flags()
            submodule.restore_structure()

    def save_tensor_values(self) -> None:
        """Copies the tensors outside the `state_dict` for `reset`, at the first call only."""
        for submodule in self._submodules.values():
            submodule.save_tensor_values()

    def reset(self) -> None:
        """Restores the structure and also all attributes, for another virtual client."""
        devices = [(submodule, submodule.tracked_device()) for submodule in self._submodules.values()]
        for submodule in self._submodules.values():
            submodule.reset()
        for submodule, device in devices:
            submodule.move_to(device)

    def changed_numbers(self) -> list[str]:
        """Returns the names of the public attributes that are numbers, and differ from what the factory has set."""
        names = []
        for path, submodule in self._submodules.items():
            for name in submodule.changed_numbers():
                names.append(f"{path}.{name}".lstrip("."))
        return names


class SubmoduleSnapshot:
    """One module of the tree, without its children."""

    def __init__(self, module: torch.nn.Module) -> None:
        self._module = module
        self._class = type(module)
        self._original = dict(vars(module))
        # A call changes a dict or a list in place, so its contents are saved too.
        self._contents: dict[str, Any] = {
            name: copy(value) for name, value in self._original.items() if isinstance(value, CONTAINERS)
        }
        self._registries = [name for name in self._contents if name in TORCH_ATTRIBUTES]  # such as "_forward_hooks"
        self._names_before_call = set(self._original)
        self._saved_values: list[tuple[torch.Tensor, torch.Tensor]] | None = None  # each tensor with its copy

    def is_extended(self) -> bool:
        """Whether the last call has changed the class, registered something, replaced a layer or patched a method."""
        current = vars(self._module)
        layers = self._contents.get("_modules", {})
        return (
            type(self._module) is not self._class
            or any(len(current[name]) != len(self._contents[name]) for name in self._registries)
            or any(current["_modules"].get(name) is not layer for name, layer in layers.items())
            or current.get("forward") is not self._original.get("forward")
            or any(callable(getattr(self._class, name, None)) for name in current.keys() - self._names_before_call)
            or any(p is not None and (p._backward_hooks or p._post_accumulate_grad_hooks) for p in self._parameters())
        )

    def _parameters(self) -> Any:
        return self._contents.get("_parameters", {}).values()

    def restore_flags(self) -> None:
        """Deletes the last call's new attributes, and restores those in which a library may record its changes."""
        current = vars(self._module)
        for name in current.keys() - self._names_before_call:
            del current[name]
        for name, value in self._original.items():
            if name not in current or value is None or isinstance(value, bool) or callable(value):
                current[name] = value

    def restore_structure(self) -> None:
        """Restores the class, the training mode, and which parameters, buffers, layers and hooks are registered."""
        current = vars(self._module)
        local_buffers = {name: self._module._buffers.get(name) for name in self._local_buffer_names()}
        object.__setattr__(self._module, "__class__", self._class)  # a traced module would forward an assignment
        current.update({name: value for name, value in self._original.items() if name in TORCH_ATTRIBUTES})
        current.pop(ACCELERATE_FLAG, None)
        for name in self._registries:
            _refill(current[name], self._contents[name])
        # Local buffers keep their values and their device, unless the call has cast them, which may have lost digits.
        for name, buffer in local_buffers.items():
            original = self._contents["_buffers"][name]
            was_cast = original is not None and buffer is not None and original.dtype != buffer.dtype
            current["_buffers"][name] = original.to(buffer.device) if was_cast else _clone_if_inference(buffer)
        current.update(
            {name: _clone_if_inference(value) for name, value in current.items() if type(value) is torch.Tensor}
        )
        self._names_before_call = set(current)

    def _local_buffer_names(self) -> list[str]:
        """Returns the buffers that are not in the `state_dict`, and so not in the job's model."""
        non_persistent = self._contents.get("_non_persistent_buffers_set", ())
        buffers = self._contents.get("_buffers", {})
        return [name for name, buffer in buffers.items() if name in non_persistent or buffer is None]

    def save_tensor_values(self) -> None:
        if self._saved_values is None:
            local_buffers = [self._contents["_buffers"][name] for name in self._local_buffer_names()]
            tensors = [value for value in (*self._original.values(), *local_buffers) if type(value) is torch.Tensor]
            self._saved_values = [(tensor, tensor.clone()) for tensor in tensors if not tensor.requires_grad]

    def reset(self) -> None:
        local_buffers = {name: self._module._buffers.get(name) for name in self._local_buffer_names()}
        object.__setattr__(self._module, "__class__", self._class)  # a traced module would forward an assignment
        _refill(vars(self._module), self._original)
        for name, content in self._contents.items():
            if content or self._original[name]:  # most are torch's dicts of hooks, and empty
                _refill(self._original[name], content)
        for tensor, value in self._saved_values or ():
            # `_version` counts the changes in place. An inference tensor has no such counter.
            if tensor.is_inference() or tensor._version:
                tensor.data = value.clone()
        # The parameters stay on the device where the script has put them, so the restored buffers go there too.
        for name, buffer in local_buffers.items():
            if buffer is not None:
                original = self._module._buffers[name]
                if original is not None:
                    self._module._buffers[name] = original.to(buffer.device)
        self._names_before_call = set(self._original)

    def tracked_device(self) -> torch.device | None:
        """Returns the device of a module that moves attributes of its own, as a metric of torchmetrics does."""
        device = getattr(self._module, "device", None) if self._class._apply is not torch.nn.Module._apply else None
        return device if isinstance(device, torch.device) else None

    def move_to(self, device: torch.device | None) -> None:
        """Updates the attributes in which the module tracks its device.

        After ``reset``, such attributes follow the parameters, which have stayed where the script put them.
        """
        if device is not None and self.tracked_device() != device:
            self._module.to(device)

    def changed_numbers(self) -> list[str]:
        get_original = self._original.get
        numbers = [
            (name, value)
            for name, value in vars(self._module).items()
            if value is not get_original(name) and type(value) in (int, float)
        ]
        # By `repr`, NaN equals NaN, and an original of any type can be compared.
        return [name for name, value in numbers if name[0] != "_" and repr(value) != repr(get_original(name))]


class OriginalTensor:
    """The properties that a tensor had when the module was made.

    It also keeps the values of a frozen tensor. If a script converts them to another type, no received model would
    restore them.
    """

    def __init__(self, tensor: torch.Tensor) -> None:
        self._tensor = tensor
        self._dtype = tensor.dtype
        self._requires_grad = tensor.requires_grad
        self._attributes = dict(vars(tensor))
        self._frozen_values = tensor.data if is_frozen(tensor) else None

    def restore(self) -> None:
        """Removes the gradient, hooks and everything else that was added. The tensor stays on its current device."""
        tensor = self._tensor
        tensor.grad = None
        if tensor.dtype != self._dtype:
            values = tensor.data if self._frozen_values is None else self._frozen_values
            tensor.data = values.to(tensor.device, self._dtype)
        if tensor.is_inference():  # it was moved in inference mode, and could never be trained again
            tensor.data = tensor.data.clone()
        if self._frozen_values is not None:  # follow the tensor, so that no copy stays on its former device
            self._frozen_values = tensor.data
        for name in ("_backward_hooks", "_post_accumulate_grad_hooks"):
            hooks = getattr(tensor, name, None)
            if hooks:
                hooks.clear()
        vars(tensor).clear()
        vars(tensor).update(self._attributes)
        if tensor.is_leaf:
            tensor.requires_grad_(self._requires_grad)


class FrozenSample:
    """A sample of a frozen tensor's values, which shows whether the script has changed the tensor."""

    def __init__(self, tensor: torch.Tensor) -> None:
        self._sample = self._take_sample(tensor)

    def changed(self, tensor: torch.Tensor) -> bool:
        return tensor.dtype == self._sample.dtype and not torch.equal(self._take_sample(tensor), self._sample)

    @staticmethod
    def _take_sample(tensor: torch.Tensor) -> torch.Tensor:
        flat = getattr(tensor, "to_local", tensor.detach)().detach().reshape(-1)  # of a DTensor, this rank's part
        return flat[:: max(1, len(flat) // 1024)].cpu().clone()


def is_frozen(tensor: torch.Tensor) -> bool:
    """Whether nobody trains the tensor. This includes buffers with infinities, such as a transformer's mask: they have
    no mean."""
    if isinstance(tensor, torch.nn.Parameter):
        return not tensor.requires_grad
    return tensor.is_floating_point() and bool(torch.isinf(tensor).any())


def _clone_if_inference(tensor: torch.Tensor | None) -> torch.Tensor | None:
    """Returns a normal copy of a tensor that was made in inference mode, which autograd would refuse."""
    return tensor.clone() if tensor is not None and tensor.is_inference() else tensor


def _refill(container: Any, content: Any) -> None:
    container.clear()
    if isinstance(container, dict | set):
        container.update(content)
    else:
        container.extend(content)
