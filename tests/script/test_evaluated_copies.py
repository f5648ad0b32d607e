"""A script that evaluates a copy of its module after the loop, as after ``model = best``.

Each epoch adds 1 to the one weight, so a model's weight is the number of its round.
"""

import copy
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import torch

from umbel.script.loop_run import LoopRun
from umbel.sdk.api import WrongResult

from .loop_silo import LoopSilo

pytestmark = [pytest.mark.frameworks, pytest.mark.essential]

Ending = Callable[[torch.nn.Module, dict[int, torch.nn.Module]], list[Any]]  # returns the modules to evaluate


def play(
    folder: Path,
    ending: Ending,
    *,
    reports: bool = True,
    exchanges: bool = False,
    runs_module_last: bool = False,
    **task: Any,
) -> tuple[LoopSilo, torch.nn.Module]:
    def script(run: LoopRun) -> torch.nn.Module:
        model = torch.nn.Sequential(torch.nn.Linear(1, 1, bias=False))
        torch.nn.init.zeros_(model[0].weight)
        with run.made.watching():
            optimizer = torch.optim.SGD(model.parameters(), lr=1)
        copies = {}
        for epoch in run.rounds(range(4), model, 10, [], 1):
            model[0].weight.grad = -torch.ones(1, 1)
            optimizer.step()
            run.exchange({})
            run.report(10, {"loss": 9.0})
            copies[epoch + 1] = copy.deepcopy(model)
        losses = [module(torch.ones(1, dtype=next(module.parameters()).dtype)) for module in ending(model, copies)]
        if exchanges:
            run.exchange({})
        if runs_module_last:
            losses.append(model(torch.ones(1)))
        if reports:
            run.report(10, {"loss": 1.0, "test_loss": losses[-1].item()})
        run.end()
        return model

    silo = LoopSilo(metrics=["loss", "test_loss"], **task)
    return silo, silo.play_until_end(folder, script)


def fine_tune(module: torch.nn.Module) -> torch.nn.Module:
    module[0].weight.data += 0.5
    return module


@pytest.mark.parametrize("reports", [False, True])
@pytest.mark.parametrize(
    "ending",
    [
        lambda model, copies: [copies[2]],
        lambda model, copies: [copies[2].half()],
        lambda model, copies: [torch.nn.Sequential(torch.nn.Linear(1, 1)), copies[2], copies[2]],
    ],
    ids=["a copy", "in half precision", "beside another network"],
)
def test_the_only_copy_that_has_run_becomes_the_jobs_model(tmp_path: Path, ending: Ending, reports: bool) -> None:
    silo, model = play(tmp_path, ending, reports=reports)
    assert [update.closing.best_round for update in silo.closings] == [2]
    assert silo.model["0.weight"].item() == 2
    assert model[0].weight.item() == 4, "the module keeps its own weights"
    assert silo.losses[-1] == (1.0 if reports else 9.0)


@pytest.mark.parametrize(
    "ending",
    [
        lambda model, copies: [model, copies[2]],
        lambda model, copies: [model[0], copies[2]],
        lambda model, copies: [copies[1], copies[2]],
        lambda model, copies: [fine_tune(copies[2])],
        lambda model, copies: [copies[2][0]],
        lambda model, copies: [torch.compile(copies[2], backend="eager")],
    ],
    ids=["the module too", "a part of the module", "two copies", "no global model", "a part of a copy", "compiled"],
)
def test_the_metrics_of_any_other_copy_are_withheld(tmp_path: Path, ending: Ending) -> None:
    silo, _ = play(tmp_path, ending)
    assert silo.model["0.weight"].item() == 4
    assert "other module test_loss" in silo.remarks
    assert all(validated.metrics == {"loss": 9.0} for validated in silo.validations)


@pytest.mark.parametrize(
    "ending",
    [
        lambda model, copies: [model],
        lambda model, copies: [copies[4]],
        lambda model, copies: [copies[4].bfloat16()],
        lambda model, copies: [fine_tune(copies[2]), model],
        lambda model, copies: [copies[4][0]],
        lambda model, copies: [torch.export.export(model, (torch.ones(1),), strict=True) and model],
    ],
    ids=["the module", "an equal copy", "in half precision", "beside a teacher", "a part of an equal copy", "exported"],
)
def test_the_last_model_is_reported_as_usual(tmp_path: Path, ending: Ending) -> None:
    silo, _ = play(tmp_path, ending)
    assert silo.model["0.weight"].item() == 4
    assert not any(remark.startswith("other module") for remark in silo.remarks)
    assert silo.validations[-1].metrics == {"test_loss": 4}


def take_step(module: torch.nn.Module) -> torch.nn.Module:
    module(torch.ones(1)).backward()
    torch.optim.SGD(module.parameters(), lr=0.5).step()
    return module


def fit_temperature(module: torch.nn.Module) -> torch.nn.Module:
    temperature = torch.ones(1, requires_grad=True)
    (module(torch.ones(1)).detach() / temperature).backward()
    torch.optim.SGD([temperature], lr=0.5).step()
    return module


@pytest.mark.parametrize(
    ("ending", "reports", "warns"),
    [
        (lambda model, copies: [take_step(copies[4])], False, False),
        (lambda model, copies: [take_step(copies[4])], True, True),
        (lambda model, copies: [take_step(copies[4]), copies[2]], False, True),
        (lambda model, copies: [fine_tune(copies[4])], False, True),
        (lambda model, copies: [fit_temperature(fine_tune(copies[4]))], False, True),
        (lambda model, copies: [take_step(copies[4][0])], False, False),
    ],
    ids=["fine-tuned", "and reported", "beside an earlier model", "unknown weights", "calibrated", "only its layer"],
)
def test_the_job_warns_of_a_copy_unless_it_is_only_a_local_fine_tuning(
    tmp_path: Path, ending: Ending, reports: bool, warns: bool
) -> None:
    silo, _ = play(tmp_path, ending, reports=reports)
    assert (silo.model["0.weight"].item(), silo.last_message.late_report) == (4, warns)


def test_a_copy_does_not_replace_the_model_that_the_script_has_loaded(tmp_path: Path) -> None:
    silo, _ = play(tmp_path, lambda model, copies: [model.load_state_dict(copies[2].state_dict()) and copies[1]])
    assert silo.model["0.weight"].item() == 2
    assert "other module test_loss" in silo.remarks


def test_an_exchange_after_the_loop_sends_the_evaluated_copy(tmp_path: Path) -> None:
    silo, _ = play(tmp_path, lambda model, copies: [copies[2]], exchanges=True)
    assert silo.model["0.weight"].item() == 2


def test_an_exchange_does_not_make_another_copys_metrics_the_jobs(tmp_path: Path) -> None:
    silo, _ = play(tmp_path, lambda model, copies: [copies[2][0]], exchanges=True)
    assert (silo.model["0.weight"].item(), "other module test_loss" in silo.remarks) == (4, True)


def test_the_module_is_not_the_jobs_model_once_a_copy_has_replaced_it(tmp_path: Path) -> None:
    silo, _ = play(tmp_path, lambda model, copies: [copies[2]], exchanges=True, runs_module_last=True)
    assert (silo.model["0.weight"].item(), "other module test_loss" in silo.remarks) == (2, True)


def test_a_job_from_before_this_rule_ends_as_it_did(tmp_path: Path) -> None:
    silo, _ = play(tmp_path, lambda model, copies: [copies[2]], has_checks=False)
    assert silo.model["0.weight"].item() == 4


def test_a_sparse_buffer_is_refused_by_its_name_unless_it_is_not_persistent(tmp_path: Path) -> None:
    def make(*, persistent: bool) -> Any:
        return lambda model: (model.register_buffer("graph", torch.eye(2).to_sparse(), persistent) or [], lambda _: 0)

    with pytest.raises(WrongResult, match="'graph'") as raised:
        LoopSilo().train(tmp_path, make(persistent=True))
    assert raised.value.code.name == "SparseTensor"
    assert LoopSilo().train(tmp_path, make(persistent=False)) == 0


def test_a_buffer_that_a_layer_resizes_is_named(tmp_path: Path) -> None:
    def make(model: Any) -> Any:
        model.register_buffer("scale", torch.ones(1))
        return [], lambda _: model.scale.resize_(100).fill_(2)

    with pytest.raises(WrongResult, match=r"'scale', from \(1,\) to \(100,\).*before the loop"):
        LoopSilo().train(tmp_path, make)
