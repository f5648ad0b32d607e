"""What a script declares replaces an inference, and ``--dry-run`` tells the two apart."""

import threading

import pytest
import torch
from commands import umbel as command

import umbel
from umbel.cli.main import run
from umbel.manifest.built import Job
from umbel.runner.planning.inferences import describe

pytestmark = pytest.mark.frameworks

BATCHES = [torch.ones(2, 1)] * 5


def network():
    made = torch.nn.Sequential(torch.nn.Linear(1, 1), torch.nn.BatchNorm1d(1))
    made[0].requires_grad_(False)
    return made


def federate(examples=lambda: (BATCHES, BATCHES[:1]), **declared):
    return umbel.torch.federate(network, max, lambda model, batches: {"loss": 0}, examples, **declared)


def lines(app, folder):
    job = Job("client:app", silos=4, config={"epochs": 2}, model={"localParameters": ["1.bias"]}).manifest
    return "\n".join(describe(app, job, {}, folder))


def test_a_declared_count_is_the_weight_of_training_and_evaluation():
    app, ctx = federate(num_examples=lambda batches: 7 * len(batches)), umbel.Context()
    parameters = {name: getattr(value, "array", value) for name, value in app.initial(ctx).items()}
    assert (app.num_examples(ctx), app.evaluate(parameters, ctx).num_examples) == (35, 7)
    with pytest.raises(umbel.Unsupported, match="no held-out examples"):
        federate(lambda: (BATCHES, None), num_examples=lambda batches: 7).evaluate(parameters, ctx)


@pytest.mark.parametrize("declared", [{"num_examples": 100}, {"stops_early": "no"}])
def test_a_declaration_of_another_type_is_refused_at_once(declared):
    with pytest.raises(TypeError, match="it must be"):
        federate(**declared)


def test_each_inference_is_printed_with_its_argument(tmp_path):
    said = lines(federate(), tmp_path)
    assert said.count(": 10 examples, 10 planned steps a round (config.epochs") == 3
    for part in (
        "1 more silos",
        "inferred from its data; declare federate(…, num_examples=…)",
        "declare federate(…, stops_early=False)",
        "stay in the silo: 1.bias; declared by spec.model.localParameters",
        "stay in the silo: 0.bias, 0.weight; declared by requires_grad=False",
        "averaged: 1.num_batches_tracked, 1.running_mean, 1.running_var; declared by register_buffer",
    ):
        assert part in said


def test_a_script_that_declares_is_asked_for_nothing(tmp_path):
    said = lines(federate(num_examples=len, stops_early=False, steps=3), tmp_path)
    assert "5 examples, 3 planned steps a round (declared by steps)" in said
    assert "declare federate" not in said


@pytest.mark.parametrize(("silos", "least", "warned"), [(3, 31, True), (3, 30, False), (4, 31, False)])
def test_too_few_examples_for_a_round_get_a_warning(tmp_path, silos, least, warned):
    job = Job("client:app", silos=silos, privacy={"minExamples": least}).manifest
    assert ("minExamples), but all silos have 30" in "".join(describe(federate(), job, {}, tmp_path))) == warned


def test_missing_data_leave_the_rest_of_the_lines(tmp_path):
    said = lines(federate(lambda ctx: ctx.dataset.path.iterdir()), tmp_path)
    assert "is --data missing?" in said
    assert "running_mean" in said


def test_a_client_that_cannot_be_copied_is_not_refused_for_a_real_run(tmp_path):
    app = federate()
    app.lock = threading.Lock()
    said = lines(app, tmp_path)
    assert "the silos' examples are unknown, because the client cannot be copied" in said
    assert "running_mean" in said


@pytest.mark.process
def test_the_plan_of_a_new_job_has_the_lines(tmp_path):
    assert run(["new", str(tmp_path / "job"), "--template", "sklearn"]) == 0
    said = command("run", tmp_path / "job", "--dry-run")
    assert said.count(": 160 examples, ") == said.count("planned steps a round") == 3
    assert "declare federate" not in said, "the template declares"


@pytest.mark.process
def test_the_plan_refuses_what_a_silo_would_refuse_when_it_joins(tmp_path):
    assert run(["new", str(tmp_path / "job"), "--template", "sklearn"]) == 0
    with (tmp_path / "job/client.py").open("a") as client:
        client.write("def refuse(batches): raise umbel.Unsupported('write this')\napp.declare(refuse, None)\n")
    assert command("run", tmp_path / "job", "--dry-run", fails=True).endswith(": write this\n")
