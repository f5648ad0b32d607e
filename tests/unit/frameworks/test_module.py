"""What survives on a module, which of its tensors travel, and how a result is loaded."""

import copy
import subprocess
import sys

import pytest
import torch
from safetensors.torch import save_file, save_model
from torch import nn
from torch.utils.data import DataLoader, RandomSampler, WeightedRandomSampler

import umbel
from umbel.client.initial import InitialError, check_private, make
from umbel.sdk.api import WrongResult
from umbel.sdk.gradient_additions import GradientAdditions
from umbel.server.initial_model import LoadedModel, fitted, read_safetensors

from .silo import Silo

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]

BATCHES = [torch.ones(2, 1)] * 3


def federate(source, train=lambda m, b: None, evaluate=lambda m, b: {}, data=BATCHES):
    return umbel.torch.federate(source, train, evaluate, lambda: (data, data))


class Counting(nn.Linear):
    def __init__(self):
        super().__init__(1, 1)
        self.steps, self.total, self.hooked = 0, torch.zeros(1), False
        self.register_buffer("seen", torch.zeros(1), persistent=False)


def count(model, batches):
    model.steps += 1
    model.total += 1
    model.seen = model.seen + 1
    model.added = getattr(model, "added", 0) + 1
    return {name: getattr(model, name) for name in ("steps", "total", "seen", "added")}


def test_attributes_survive_epochs_and_rounds():
    silo = Silo(federate(Counting, count), config={"epochs": 2})
    for calls in (2, 4):
        silo.train()
        assert list(silo.metrics.values()) == [calls] * 4


def test_a_virtual_client_finds_nothing_of_another_and_is_told_so():
    silo = Silo(app := federate(Counting, count), config={"epochs": 2})
    for _ in range(3):
        silo.app = copy.deepcopy(app)
        app.share_with(silo.app)
        silo.train()
        assert list(silo.metrics.values()) == [2] * 4
        assert silo.notices == ["attribute"]


def test_a_hook_behind_a_flag_is_there_in_each_round():
    def train(model, batches):
        if not model.hooked:
            model.hooked = bool(model.register_forward_hook(lambda *_: None))
        return len(model._forward_hooks)

    silo = Silo(federate(Counting, train))
    assert [silo.train() and silo.metrics["loss"] for _ in range(3)] == [1, 1, 1]


def test_a_metric_that_was_reset_stays_reset():
    from torchmetrics import MeanMetric

    def evaluate(model, batches, ctx):
        model[1].update(ctx.round)
        mean = model[1].compute()
        model[1].reset()
        return {"loss": mean}

    silo = Silo(federate(lambda: nn.Sequential(nn.Linear(1, 1), MeanMetric()), evaluate=evaluate))
    for expected in (1, 2, 3):
        silo.train()
        assert silo.evaluate()["loss"] == expected


def widen_first_layer(model):
    model.add_module("0", nn.Linear(1, 5))
    return model


@pytest.mark.parametrize(
    "extended",
    [
        lambda model: model.append(nn.Linear(1, 1)),
        widen_first_layer,
        lambda model: nn.Sequential(model.requires_grad_(False), nn.Linear(1, 1)),
    ],
    ids=["another layer", "another shape", "a wrapper"],
)
def test_training_that_would_be_thrown_away_is_refused(extended):
    def train(model, batches):
        model = extended(model)
        model(BATCHES[0]).sum().backward()
        torch.optim.SGD([p for p in model.parameters() if p.requires_grad]).step()
        model.zero_grad()
        return model

    with pytest.raises(umbel.UmbelError, match="create the adapters and all other layers in the factory"):
        Silo(federate(lambda: nn.Sequential(nn.Linear(1, 1)), train)).train()


@pytest.mark.parametrize(
    ("kind", "settings", "found"),
    [("Adam", {"lr": 0.1}, "Adam"), ("SGD", {"lr": 0.1, "momentum": 0.9}, "momentum"), ("SGD", {"lr": 1}, "rate 1;")],
)
def test_a_strategy_that_assumes_plain_sgd_refuses_other_steps(kind, settings, found):
    def train(model, batches):
        torch.optim.SGD(model.parameters(), lr=0.1).step()
        getattr(torch.optim, kind)(model.parameters(), **settings).step()

    with pytest.raises(WrongResult, match=f"uses .*{found}") as raised:
        Silo(federate(Counting, train), gradient_additions=GradientAdditions(plain_rate=0.1)).train()
    assert raised.value.code.name == "PlainSgdRequired"


def test_a_traced_module_trains():
    trace = torch.jit._trace.trace  # it is public up to torch 2.15
    silo = Silo(federate(lambda: trace(nn.PReLU(), BATCHES[0]), lambda model, _: model.weight.data.add_(1)))
    assert [silo.train() and silo.model["weight"].item() for _ in range(2)] == [1.25, 2.25]


def tied():
    model = nn.ModuleDict({"words": nn.Embedding(3, 2), "body": nn.PReLU(), "head": nn.Linear(2, 3, bias=False)})
    model.head.weight = model.words.weight
    return model


def add_one(model, batches):
    model.head.weight.data += 1


@pytest.mark.parametrize(("local", "name"), [([], "words"), (["head.*"], "head"), (["words.*"], "words")])
def test_tied_weights_have_one_name_and_it_is_the_private_one(local, name):
    silo = Silo(federate(tied, add_one), local)
    expected = silo.model[f"{name}.weight"] + 1
    silo.train()
    assert set(silo.model) == {f"{name}.weight", "body.weight"}
    assert (silo.model[f"{name}.weight"] == expected).all()


def test_a_job_that_began_with_both_names_goes_on_unless_one_is_private():
    silo = Silo(federate(tied, add_one))
    silo.model["head.weight"] = silo.model["words.weight"]
    silo.train()
    assert len(silo.model) == 3
    with pytest.raises(InitialError, match=r"'words\.weight' is tied to a private tensor"):
        check_private(make(silo.app, 0, {}, ["head.*"]), ["words.weight", "body.weight"])


def test_a_shared_view_of_a_private_tensor_is_refused():
    model = tied()
    model.head.weight = nn.Parameter(model.words.weight.t())
    with pytest.raises(InitialError, match=r"'words\.weight' has the same values as the private"):
        Silo(federate(model), ["head.*"])


@pytest.mark.parametrize("views", [False, True])
def test_the_weights_are_not_copied_for_a_server_that_needs_only_their_names(views):
    model = nn.Linear(2, 2)
    made = make(federate(lambda: model), 0, {}, views=views)
    assert (made.arrays["weight"].ctypes.data == model.weight.data_ptr()) == views


def test_one_mistyped_pattern_among_several_is_refused():
    with pytest.raises(InitialError, match=r"with 'heads\.\*'.*closest names: head\.weight"):
        Silo(federate(tied), ["body.*", "heads.*"])


@pytest.mark.parametrize("wrap", [lambda model: model, nn.DataParallel])
def test_a_job_starts_from_a_file_with_the_other_name_of_a_tied_tensor(wrap, tmp_path):
    save_model(wrap(saved := tied()), tmp_path / "file")
    made = make(federate(tied), 0, {})
    found = fitted(read_safetensors(tmp_path / "file"), LoadedModel({}, [], aliases=made.aliases, specs=made.specs))
    assert set(found.arrays) == {"words.weight", "body.weight"}
    assert found.arrays["words.weight"].tolist() == saved.head.weight.tolist()


@pytest.mark.filterwarnings("error")
def test_a_result_loads_into_a_wrapped_module_with_tied_weights(tmp_path):
    save_file({"words.weight": torch.ones(3, 2), "body.weight": torch.ones(1)}, tmp_path / "file")
    assert umbel.torch.load(nn.DataParallel(tied()), tmp_path / "file").module.head.weight.sum() == 6


@pytest.mark.parametrize(("name", "fault"), [("other", "lacks 1 of its 2 tensors"), ("words.weight", "has shape")])
def test_a_result_that_does_not_fit_changes_nothing(name, fault, tmp_path):
    save_file({"body.weight": torch.ones(1), name: torch.ones(1)}, tmp_path / "file")
    with pytest.raises(umbel.UmbelError, match=fault):
        umbel.torch.load(model := tied(), tmp_path / "file")
    assert model.body.weight == 0.25


@pytest.mark.parametrize(("frozen", "said"), [("{}", "keeps its value"), ('{"words.weight": "0"}', "other values")])
def test_loading_warns_of_tensors_that_are_not_those_of_the_training(frozen, said, tmp_path):
    save_file({"body.weight": torch.ones(1)}, tmp_path / "file", {"frozen": frozen})
    with pytest.warns(UserWarning, match=said):
        umbel.torch.load(tied(), tmp_path / "file")


@pytest.mark.parametrize(
    "data",
    [
        [{"input_ids": [7] * 128, "attention_mask": [1] * 128}] * 3,
        [{"input_ids": torch.ones(128)}] * 3,
        [{"input_ids": torch.ones(3, 128)}],
        [{"pixel_values": torch.ones(4, 8, 8), "label": 1}] * 3,
        DataLoader(range(4), sampler=WeightedRandomSampler([1, 2, 0, 1], 100)),
        DataLoader(range(3), sampler=RandomSampler(range(3), num_samples=100)),
    ],
)
def test_tokens_and_draws_are_no_examples(data):
    assert federate(tied, data=data).num_examples(umbel.Context()) == 3


def test_a_script_that_sets_the_same_seed_each_round_is_told():
    silo = Silo(federate(tied, lambda model, batches: torch.manual_seed(1) and None))
    assert [silo.train() and silo.notices for _ in range(2)] == [[], ["same seed"]]


@pytest.mark.process
def test_what_a_module_draws_on_import_is_the_same_whether_torch_was_imported_or_not(tmp_path):
    code = "import torch, umbel; print(torch.rand(3)); app = umbel.torch.federate(None, max, max, max)"
    for name in "ab":
        (tmp_path / f"{name}.py").write_text(code)
    script = "from umbel.client.loader import load; load('a:app'); load('b:app')"
    first, second = subprocess.check_output([sys.executable, "-c", script], cwd=tmp_path).splitlines()
    assert first == second


def test_tensors_stay_where_train_has_moved_them():
    """Without a GPU: `_apply` is how `to("cuda")` gives each tensor other memory."""
    module, rows, seen = torch.nn.Linear(1, 1), [torch.zeros(8)], []
    module.register_buffer("positions", torch.arange(4), persistent=False)

    def look(model, _):
        seen.append([tensor.data for tensor in (*model.parameters(), *model.buffers())])
        return {"loss": 0}

    silo = Silo(umbel.torch.federate(module, lambda m, b: look(m._apply(torch.clone), b), look, lambda: (rows, rows)))
    silo.train()
    silo.evaluate()
    moved, found = ([tensor.data_ptr() for tensor in tensors] for tensors in seen)
    assert found == moved


class Quantized(nn.Linear):
    """Like a 4-bit layer of bitsandbytes, which needs a GPU: it adds constants to its `state_dict`."""

    def __init__(self):
        super().__init__(1, 1)
        self.weight.requires_grad_(False)
        self.register_buffer("seen", torch.zeros(1))

    def _save_to_state_dict(self, destination, prefix, keep_vars):
        super()._save_to_state_dict(destination, prefix, keep_vars=False)
        destination[f"{prefix}weight"] = self.weight
        destination[f"{prefix}weight.absmax"] = torch.ones(1)


def test_only_parameters_and_registered_buffers_travel():
    silo = Silo(federate(Quantized))
    silo.train()
    assert set(silo.model) == {"bias", "seen"}
    silo.model["weight.absmax"] = silo.model["seen"] + 1  # as in a job that an older version has started
    silo.train()
    assert silo.model["weight.absmax"] == 1


def test_a_module_that_was_moved_in_inference_mode_trains_again():
    def train(model, batches):
        (model(BATCHES[0]) * model.seen * model.total).sum().backward()
        torch.optim.SGD(model.parameters(), lr=1).step()

    @torch.inference_mode()
    def evaluate(model, batches):
        model._apply(torch.clone)
        model.seen, model.total = torch.ones(1), torch.ones(1)
        return {"loss": 0}

    silo = Silo(federate(Counting, train, evaluate))
    before = silo.model["weight"].item()
    for _ in range(2):
        silo.evaluate()
        silo.train()
    assert silo.model["weight"].item() == pytest.approx(before - 4)


@pytest.fixture
def shard(monkeypatch):
    from torch import distributed
    from torch.distributed.fsdp import fully_shard

    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")
    distributed.init_process_group("gloo", store=distributed.HashStore(), rank=0, world_size=1)
    yield lambda model: fully_shard(model, mesh=distributed.init_device_mesh("cpu", (1,)))
    distributed.destroy_process_group()


def test_a_sharded_module_is_refused_before_its_first_batch(shard):
    read = []
    for app in (
        federate(lambda: shard(nn.Linear(1, 1))),
        federate(Counting, lambda model, batches: shard(model) and read.extend(batches)),
        federate(Counting, lambda model, batches: shard(model) and None),
        federate(Counting, lambda model, batches: shard(copy.deepcopy(model)).state_dict()),
    ):
        with pytest.raises(umbel.Unsupported, match="is sharded by FSDP"):
            Silo(app).train()
    assert not read


def test_a_sharded_copy_may_return_its_full_weights(shard):
    def train(model, batches):
        sharded = shard(copy.deepcopy(model))
        sharded(BATCHES[0]).sum().backward()
        torch.optim.SGD(sharded.parameters(), lr=1).step()
        return {name: tensor.full_tensor() for name, tensor in sharded.state_dict().items()}

    silo = Silo(federate(Counting, train))
    before = silo.model["weight"].item()
    silo.train()
    assert silo.model["weight"].item() == pytest.approx(before - 2)
