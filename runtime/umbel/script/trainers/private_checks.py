"""Refuses a Hugging Face `Trainer` whose settings would break ε, before the silo joins and its budget is charged.

The checks read only settings, so a refusal tells the hub nothing about the data.
"""

import importlib.util
from collections.abc import Iterable, Iterator
from typing import Any

import torch
from torch import nn
from torch.utils.data import IterableDataset

from umbel.common.contracts import failure_codes as codes
from umbel.common.contracts.failure_codes import FailureCode
from umbel.script.trainers.trl_recipes import has_packed_rows
from umbel.sdk.api import WrongResult
from umbel.sdk.loaders import length_of

LIBRARIES = ("transformers", "trl")
TRL_TRAINERS = ("SFTTrainer", "DPOTrainer")
REPLACED = ("training_step", "get_train_dataloader", "get_batch_samples", "_get_train_sampler")
COMPARING_LOSSES = {"aot", "aot_unpaired"}  # of DPO; they sort the pairs of a batch
OWN_STEPS = ("lomo", "layerwise", "schedule_free")  # parts of the values of `optim`
PLATEAU = ("reduce_lr_on_plateau", "greedy")

Finding = tuple[Any, FailureCode, str]  # whether it applies, the code, and the setting for the silo's own message


def check_evaluation(trainer: Any, ranks: int) -> None:
    """Raises WrongResult unless the trainer can evaluate one example at a time."""
    _refuse(_find_evaluation_faults(trainer, ranks))


def check_training(trainer: Any, *, has_own_checkpoint: bool, reads_sample: bool) -> None:
    """Raises WrongResult unless the trainer can train by DP-SGD. Call it before `train`."""
    _refuse(_find_batch_faults(trainer))
    args = trainer.args
    is_used = trainer.state.global_step > 0 or _has_stepped(trainer.optimizer)
    _refuse(
        [
            (args.n_gpu > 1 and not reads_sample, codes.PRIVATE_RANKS, f"{args.n_gpu} GPUs"),
            (args.fp16, codes.PRIVATE_FP16, ""),
            (args.auto_find_batch_size, codes.PRIVATE_AUTO_BATCH_SIZE, ""),
            (args.lr_scheduler_type in PLATEAU, codes.PRIVATE_PLATEAU, "lr_scheduler_type"),
            (any(part in args.optim for part in OWN_STEPS), codes.PRIVATE_OPTIMIZER, "optim"),
            (is_used, codes.PRIVATE_USED_OPTIMIZER, ""),
            (has_own_checkpoint, codes.PRIVATE_OWN_CHECKPOINT, ""),
            (importlib.util.find_spec("opacus") is None, codes.PRIVATE_NO_OPACUS, ""),
        ]
    )


def check_prepared(trainer: Any) -> None:
    """Raises WrongResult for the model, optimizer or scheduler that the trainer has at the start of its training."""
    optimizer = getattr(trainer.optimizer, "optimizer", trainer.optimizer)  # inside accelerate's wrapper
    steps_in_backward = any(parameter._post_accumulate_grad_hooks for parameter in trainer.model.parameters())
    has_own_steps = steps_in_backward or isinstance(optimizer, torch.optim.LBFGS) or hasattr(optimizer, "eval")
    is_plateau = type(trainer.lr_scheduler).__name__ in ("ReduceLROnPlateau", "GreedyLR")
    findings: list[Finding] = [
        (has_own_steps, codes.PRIVATE_OPTIMIZER, type(optimizer).__name__),
        (is_plateau, codes.PRIVATE_PLATEAU, type(trainer.lr_scheduler).__name__),
    ]
    for name, layer in trainer.model.named_modules():
        stores_data = getattr(layer, "track_running_stats", False) or getattr(layer, "max_norm", None) is not None
        if stores_data or isinstance(layer, nn.modules.batchnorm._BatchNorm):
            findings.append((True, codes.PRIVATE_LAYER, f"the {type(layer).__name__} {name!r}"))
    _refuse(findings)


def has_own_loss(trainer: Any) -> bool:
    """Whether the loss may be anything, unlike those of SFT and DPO."""
    is_of_trl = _find_package(trainer, "compute_loss") == "trl"
    return not is_of_trl or trainer.compute_loss_func is not None


def has_plain_loss(trainer: Any) -> bool:
    """Whether `compute_loss` is that of `Trainer` or `SFTTrainer`, which call the model as it is."""
    owner = _find_owner(trainer, "compute_loss")
    is_of_library = _find_package(trainer, "compute_loss") in LIBRARIES
    return owner is not None and is_of_library and owner.__name__ in ("Trainer", "SFTTrainer")


def _find_evaluation_faults(trainer: Any, ranks: int) -> Iterator[Finding]:
    args = trainer.args
    yield ranks > 1 or args.world_size > 1, codes.PRIVATE_RANKS, f"{max(ranks, args.world_size)} ranks"
    # TRL's other trainers pair rows with each other, or generate from them.
    of_trl = [base.__name__ for base in type(trainer).__mro__ if base.__module__.startswith("trl.")]
    yield of_trl and of_trl[0] not in TRL_TRAINERS, codes.PRIVATE_SCRIPT_KIND, type(trainer).__name__
    losses = getattr(args, "loss_type", None) or ()
    comparing = COMPARING_LOSSES.intersection([losses] if isinstance(losses, str) else losses)
    yield comparing, codes.PRIVATE_COMPARING_LOSS, f"loss_type={min(comparing, default='')!r}"
    for setting in ("packing", "eval_packing"):
        yield getattr(args, setting, False), codes.PRIVATE_PACKING, f"{setting}=True"
    for name in ("train_dataset", "eval_dataset"):
        yield has_packed_rows(getattr(trainer, name)), codes.PRIVATE_PACKING, f"{name} has packed rows"
    yield isinstance(trainer.eval_dataset, dict), codes.PRIVATE_SEVERAL_DATASETS, ""
    yield _is_stream(trainer.eval_dataset), codes.PRIVATE_STREAM, "eval_dataset"


def _find_batch_faults(trainer: Any) -> Iterator[Finding]:
    args = trainer.args
    yield _is_stream(trainer.train_dataset), codes.PRIVATE_STREAM, "train_dataset"
    for method in REPLACED:
        yield _find_package(trainer, method) not in LIBRARIES, codes.PRIVATE_OWN_METHOD, method
    strategy = getattr(args, "train_sampling_strategy", "random")
    yield strategy != "random", codes.PRIVATE_SAMPLER, f"train_sampling_strategy={strategy!r}"
    yield getattr(args, "group_by_length", False), codes.PRIVATE_SAMPLER, "group_by_length=True"
    # See `RandomSource.seed_user_code`, which cannot reach the collator's own generator.
    yield getattr(trainer.data_collator, "seed", None) is not None, codes.PRIVATE_COLLATOR_SEED, ""


def _find_package(trainer: Any, method: str) -> str:
    """Returns the package of the class that defines the trainer's method, or "" if it was set on the object."""
    owner = _find_owner(trainer, method)
    return owner.__module__.partition(".")[0] if owner else ""


def _find_owner(trainer: Any, method: str) -> type | None:
    return None if method in vars(trainer) else next(base for base in type(trainer).__mro__ if method in vars(base))


def _is_stream(dataset: Any) -> bool:
    return dataset is not None and (isinstance(dataset, IterableDataset) or length_of(dataset) is None)


def _has_stepped(optimizer: Any) -> bool:
    """Adagrad has a state from its creation, with a step count of 0."""
    return optimizer is not None and any(state and state.get("step", 1) for state in optimizer.state.values())


def _refuse(findings: Iterable[Finding]) -> None:
    for applies, code, setting in findings:
        if applies:
            raise WrongResult(code, setting)
