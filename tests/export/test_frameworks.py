"""From a simulation to a folder, for each framework. Without Umbel, the folder gives the loss of the job."""

from pathlib import Path

import pytest

import umbel

from .exported import evaluate_without_umbel, metric_on_card, write_job

pytestmark = [pytest.mark.process, pytest.mark.frameworks]

TORCH = """
import torch
x = torch.eye(4)
def network():
    layers = torch.nn.Sequential(*(torch.nn.Linear(4, 4) for _ in range(3)))
    layers[0].requires_grad_(False)
    layers[2].weight = layers[1].weight
    return layers
def loss(model):
    return ((model(x) - 1) ** 2).mean()
model = network()
"""
TORCH_CLIENT = """
def train(model, batches):
    for _ in batches:
        loss(model).backward()
        torch.optim.SGD(model.parameters(), 0.1).step()
app = umbel.torch.federate(network, train, lambda model, _: {"loss": loss(model)}, lambda ctx: ([(x, x)], [(x, x)]))
"""
MIXIN = TORCH.replace(
    "model = network()",
    """
from huggingface_hub import PyTorchModelHubMixin
class Net(torch.nn.Module, PyTorchModelHubMixin):
    def __init__(self, factor: float):
        super().__init__()
        self.factor, self.layer = factor, torch.nn.Linear(4, 4)
    def forward(self, x):
        return self.factor * self.layer(x)
def network():
    return Net(0.5)
""",
)
LIGHTNING = (
    TORCH.replace("model = network()", "")
    + """
import lightning.pytorch as pl
class Module(pl.LightningModule):
    def __init__(self):
        super().__init__()
        self.layers = network()
    def training_step(self, batch):
        return loss(self.layers)
    def validation_step(self, batch):
        self.log("val_loss", loss(self.layers))
    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), 0.1)
model = Module()
"""
)
LIGHTNING_SCRIPT = """
rows = torch.utils.data.DataLoader(x, 4)
trainer = pl.Trainer(max_epochs=2, accelerator="cpu", logger=False, enable_checkpointing=False)
umbel.script.attach(trainer).fit(model, rows, rows)
"""
JAX = """
import numpy as np
x = np.eye(4, dtype="float32")
def loss(kernel, bias):
    return ((x @ kernel + bias - 1) ** 2).mean()
"""
JAX_CLIENT = """
import jax
def initial(key):
    return {"layer": {"kernel": jax.numpy.eye(4), "bias": jax.numpy.zeros(4)}}
def train(parameters, batches):
    for _ in batches:
        gradients = jax.grad(lambda tree: loss(**tree["layer"]))(parameters)
        parameters = jax.tree.map(lambda value, gradient: value - 0.1 * gradient, parameters, gradients)
    return parameters
def evaluate(parameters, batches):
    return {"loss": loss(**parameters["layer"])}
app = umbel.jax.federate(initial, train, evaluate, lambda ctx: ([(x, x)], [(x, x)]))
"""
KERAS = """
import keras, numpy as np
x = np.eye(4, dtype="float32")
def network():
    layers = [keras.layers.Dense(4, name="body", trainable=False), keras.layers.Dense(4, name="head")]
    model = keras.Sequential([keras.Input((4,)), *layers])
    model.compile("adam", lambda y, predicted: keras.ops.mean((y - predicted) ** 2, axis=-1))
    return model
def loss(model):
    return ((model.predict_on_batch(x) - x) ** 2).mean()
"""
KERAS_SCRIPT = "umbel.script.attach(network()).fit(x, x, epochs=2, validation_data=(x, x))"
KERAS_CLIENT = """
def train(model, batches):
    for batch in batches:
        model.train_on_batch(*batch)
app = umbel.keras.federate(network, train, lambda model, _: {"loss": loss(model)}, lambda ctx: ([(x, x)], [(x, x)]))
"""
SKLEARN = """
import numpy as np
x = np.arange(40.0).reshape(20, 2)
y = x.sum(1) / 10
def loss(arrays):
    scaled = (x - arrays["scaler.mean_"]) / arrays["scaler.scale_"]
    return ((scaled @ arrays["line.coef_"] + arrays["line.intercept_"] - y) ** 2).mean()
"""
SKLEARN_CLIENT = """
from sklearn import linear_model, pipeline, preprocessing
steps = pipeline.Pipeline([("scaler", preprocessing.StandardScaler()), ("line", linear_model.SGDRegressor(tol=None))])
def train(model, batches):
    for batch in batches:
        model.fit(*batch)
def evaluate(model, batches):
    return {"loss": ((model.predict(x) - y) ** 2).mean()}
app = umbel.sklearn.federate(steps, train, evaluate, lambda ctx: ([(x, y)], [(x, y)]), features=2, classes=None)
"""
BERT = """
import torch
def loss(model, tokenizer):
    return model(**tokenizer(["b"], return_tensors="pt"), labels=torch.tensor([1])).loss
"""
BERT_CLIENT = """
from transformers import BertConfig, BertForSequenceClassification, BertTokenizer, Trainer, TrainingArguments
words = BertTokenizer({word: number for number, word in enumerate("[PAD] [UNK] [CLS] [SEP] [MASK] a b".split())})
rows = [{**words("b"), "labels": 1}] * 4
config = BertConfig(vocab_size=7, hidden_size=8, num_hidden_layers=0, num_attention_heads=1)
def trainer(model, data):
    arguments = TrainingArguments("out", learning_rate=0.01, save_strategy="no", dataloader_pin_memory=False)
    return Trainer(model, arguments, train_dataset=data[0], eval_dataset=data[1], processing_class=words)
app = umbel.transformers.federate(lambda: BertForSequenceClassification(config), trainer, lambda ctx: (rows, rows))
"""
JOBS = {  # what the job and its user share, the rest of the job, and the arguments of `loss`
    "torch": (TORCH, TORCH_CLIENT, "model"),
    "own format": (MIXIN, TORCH_CLIENT, "model"),
    "lightning": (LIGHTNING, LIGHTNING_SCRIPT, "model.layers"),
    "jax": (JAX, JAX_CLIENT, "parameters['layer.kernel'], parameters['layer.bias']"),
    "keras-script": (KERAS, KERAS_SCRIPT, "model"),
    "keras-client": (KERAS, KERAS_CLIENT, "model"),
    "sklearn": (SKLEARN, SKLEARN_CLIENT, "parameters"),
    "transformers": (BERT, BERT_CLIENT, "model, tokenizer"),
}
CLASSES = {"own format": "Net", "lightning": "Module"}


@pytest.mark.filterwarnings("ignore:__array__ implementation")  # Keras' own
@pytest.mark.parametrize("name", JOBS)
def test_the_folder_gives_the_loss_of_the_job(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KERAS_BACKEND", "jax")
    shared, training, arguments = JOBS[name]
    run = umbel.simulate(write_job(tmp_path / "job", f"import umbel\n{shared}{training}", seed=3), quiet=True)
    folder = run.export("served")
    loss = evaluate_without_umbel(folder, f"loss({arguments}).item()", shared)
    assert loss == pytest.approx(run.history[-1]["loss"], rel=1e-5)
    assert loss == pytest.approx(metric_on_card(folder, "loss"), rel=1e-5)
    if name in CLASSES:
        assert f"`{CLASSES[name]}` is defined in `trained.py`" in (folder / "README.md").read_text("utf-8")
