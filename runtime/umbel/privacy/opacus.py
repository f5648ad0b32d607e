"""Makes Opacus draw its noise and its Poisson batches in secret, with no change to the user's code.

Umbel seeds torch from the job's seed, so anybody who knows the job could draw Opacus's noise again and subtract it.
Opacus has no usable setting against that: it takes only a ``torch.Generator``, and ``secure_mode`` needs torchcsprng,
which ended with Python 3.9. So the modules of Opacus that draw get a stand-in for their name ``torch``.

That depends on the inside of Opacus, and user code can go around it. Therefore each step that is charged to an
accountant is checked too: without secret noise and a secret batch it fails the job.
"""

import logging
import sys
from collections.abc import Callable, Sequence
from types import ModuleType
from typing import Any

from umbel.common.contracts.failure_codes import OPACUS_BATCH_NOT_POISSON, OPACUS_NOISE_NOT_SECRET, FailureCode
from umbel.common.imports import AfterImport

log = logging.getLogger("umbel.client")

OPTIMIZER = "opacus.optimizers.optimizer"
# The modules of Opacus that draw random numbers.
DRAWING = (OPTIMIZER, "opacus.utils.uniform_sampler", "opacus.utils.adaptive_clipping.adaptive_clipping_utils")

UNKNOWN_VERSION = (
    "NOT PRIVATE: the epsilon that Opacus reports does not hold, since Umbel cannot make the noise of this version "
    "secret; install Opacus 1.6"
)
SIMULATED = "NOT PRIVATE: a simulation draws the noise of Opacus from the job's seed; only real silos draw it in secret"


def protect(tell: Callable[[str], object], make_error: Callable[[FailureCode], Exception]) -> None:
    """Makes Opacus use secret randomness in this process, whenever it is imported. This does not import it.

    Args:
        tell: Receives the warning about an unknown version, as does the log. Importing one fails no job, since
            Umbel's own DP-SGD imports Opacus too, but creating its `PrivacyEngine` does.
        make_error: Makes the exception for a step that is not private.
    """
    protection = _Protection(tell, make_error)
    # The hook patches what is imported later, and the loop what is loaded already.
    sys.meta_path.insert(0, AfterImport((*DRAWING, "opacus"), protection.apply))
    for name in (*DRAWING, "opacus"):
        if name in sys.modules:
            protection.apply(sys.modules[name])


def warn_of_simulation(tell: Callable[[str], None]) -> None:
    """Warns when a simulated script imports Opacus, whose noise then follows the seed."""
    sys.meta_path.insert(0, AfterImport(("opacus",), lambda _: tell(SIMULATED)))


def may_split_batches() -> bool:
    """Whether this process has imported BatchMemoryManager, which Opacus itself does not import.

    Its loader yields each batch in parts. If a loop over it is left early, the optimizer adds what is left of that
    batch to the next one. A row can then be in one step twice, which the noise does not cover.
    """
    return "opacus.utils.batch_memory_manager" in sys.modules


def simulation_warnings(folder: str) -> list[str]:
    """Returns a warning if a loaded module of the job's folder has imported Opacus, or a name from it."""
    if "opacus" not in sys.modules:
        return []
    # A subclass of ModuleType may be a lazy module, which a look at its names would load.
    namespaces = [vars(module) for module in list(sys.modules.values()) if type(module) is ModuleType]
    for namespace in namespaces:
        is_job_code = (namespace.get("__file__") or "").startswith(f"{folder}/")
        if is_job_code and any(map(_is_from_opacus, namespace.values())):
            return [SIMULATED]
    return []


def _is_from_opacus(value: object) -> bool:
    if isinstance(value, ModuleType):
        return value.__name__.partition(".")[0] == "opacus"
    return isinstance(value, type) and value.__module__.partition(".")[0] == "opacus"


class _SecretTorch:
    """A stand-in for the module torch, whose `normal` and `rand` are secret. A given generator is ignored, since it has
    a small seed.
    """

    def __init__(self) -> None:
        self.noised = False  # since the last step
        self.batches = 0  # drawn and not yet used by a step; a loader with workers draws ahead

    def __getattr__(self, name: str) -> Any:
        return getattr(sys.modules["torch"], name)

    def normal(self, mean: float, std: float, size: Sequence[int], *, generator: Any = None, **options: Any) -> Any:
        from umbel.privacy.torch_noise import secret_normal  # clients without Opacus do not import cryptography

        self.noised = True
        template = self.empty(0, **options)  # has torch's default for a dtype or device that is not given
        return secret_normal(size, float(std), template.dtype, template.device).add_(mean)

    def rand(self, count: int, *, generator: Any = None) -> Any:
        from umbel.privacy import randomness

        self.batches += 1
        return self.from_numpy(randomness.uniform(count))


class _Protection:
    """The patches that give Opacus secret random numbers."""

    def __init__(self, tell: Callable[[str], object], make_error: Callable[[FailureCode], Exception]) -> None:
        self._tell = tell
        self._make_error = make_error
        self._torch = _SecretTorch()
        self._is_in_hook = False

    def apply(self, module: ModuleType) -> None:
        """Patches a module that has just been imported: one of `DRAWING`, or the package itself."""
        if module.__name__ in DRAWING:
            vars(module)["torch"] = self._torch
            return
        optimizer_class = getattr(sys.modules.get(OPTIMIZER), "DPOptimizer", None)
        if hasattr(optimizer_class, "attach_step_hook"):
            self._wrap_step_hooks(optimizer_class)
        else:
            log.warning("%s", UNKNOWN_VERSION)
            self._tell(UNKNOWN_VERSION)
            if hasattr(module, "PrivacyEngine"):
                module.PrivacyEngine.__init__ = self._refuse_engine

    def _refuse_engine(self, *_: object, **__: object) -> None:
        raise self._make_error(OPACUS_NOISE_NOT_SECRET)

    def _wrap_step_hooks(self, optimizer_class: Any) -> None:
        """Adds a check before each optimizer step hook, which is how an accountant learns of steps."""
        attach = optimizer_class.attach_step_hook

        def attach_checked(optimizer: Any, fn: Callable[[Any], None]) -> None:
            def checked(stepping: Any) -> None:
                if self._is_in_hook:  # a hook of the user's calls the accountant's, which it has replaced
                    fn(stepping)
                    return
                self._check_step(stepping)
                self._is_in_hook = True
                try:
                    fn(stepping)
                finally:
                    self._is_in_hook = False

            attach(optimizer, checked)

        optimizer_class.attach_step_hook = attach_checked

    def _check_step(self, optimizer: Any) -> None:
        """Raises unless both the noise and the batch of this step came from `_SecretTorch`."""
        secret_torch = self._torch
        noised, batches = secret_torch.noised, secret_torch.batches
        secret_torch.noised, secret_torch.batches = False, max(0, batches - 1)
        if not optimizer.noise_multiplier:  # such a training claims no privacy
            return
        if not noised and getattr(optimizer, "rank", 0) == 0:  # in distributed training, only rank 0 adds the noise
            raise self._make_error(OPACUS_NOISE_NOT_SECRET)
        if not batches:
            raise self._make_error(OPACUS_BATCH_NOT_POISSON)
