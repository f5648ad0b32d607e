"""`umbel export --merge` under the settings of a script that trains on a GPU."""

from functools import partial

import peft
import pytest
import torch
from torch import nn

from umbel.export.formats.merging import merge_adapters

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]


def round_as_tf32(layer, inputs):
    """Does on any device what TF32 does on a GPU: it keeps 10 bits of each input, as float16 has."""
    return inputs[0].half().float() if torch.backends.cuda.matmul.fp32_precision == "tf32" else None


@pytest.mark.parametrize("has_default_device", [False, True])
def test_an_adapter_is_merged_under_tf32(accelerator, request, has_default_device):
    torch.manual_seed(0)
    config = peft.LoraConfig(r=8, lora_alpha=8, target_modules=["0"], init_lora_weights=False)
    model = peft.get_peft_model(nn.Sequential(nn.Linear(256, 256)), config)
    layer = model.base_model.model[0]
    expected = (layer.base_layer.weight + layer.lora_B.default.weight @ layer.lora_A.default.weight).detach()
    for linear in (layer.base_layer, layer.lora_A.default, layer.lora_B.default):
        linear.register_forward_pre_hook(round_as_tf32)
    model.to(accelerator.kind)
    matmul = torch.backends.cuda.matmul
    request.addfinalizer(partial(setattr, matmul, "fp32_precision", matmul.fp32_precision))
    matmul.fp32_precision = "tf32"
    other = "meta" if accelerator.kind == "cpu" else accelerator.kind
    with torch.device(other if has_default_device else "cpu"):
        merged = merge_adapters(model)
    torch.testing.assert_close(merged[0].weight.detach().cpu(), expected)
    assert torch.backends.cuda.matmul.fp32_precision == "tf32"
