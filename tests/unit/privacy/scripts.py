"""Training scripts and one silo that runs them under DP-SGD, without a server."""

import numpy as np
import torch
from contexts import make_context
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.data import DataLoader, TensorDataset

import umbel
from umbel.client.initial import make
from umbel.privacy.dp_sgd import DpSgd
from umbel.privacy.rdp_accountant import Allowance
from umbel.sdk.seeding import seed_globals
from umbel.sdk.step_counter import StepCounter

NO_NOISE = Allowance(2, 1e16)  # a noise multiplier of about 1e-8
_drawn = torch.Generator().manual_seed(0)
DATA = TensorDataset(torch.randn(48, 6, generator=_drawn), torch.randint(3, (48,), generator=_drawn))
TOKENS = TensorDataset(torch.randint(9, (48, 4), generator=_drawn), DATA.tensors[1])


def network(*between):
    return nn.Sequential(nn.Linear(6, 4), *between, nn.Tanh(), nn.Linear(4, 3))


def mean(model, x, y):
    return cross_entropy(model(x), y)


def sgd(model):
    return torch.optim.SGD(model.parameters(), 0.1)


def script(loss=mean, optimizer=sgd, before_step=None, after_step=None, reading=iter):
    def train(model, batches):
        stepping = optimizer(model)
        for x, y in reading(batches):
            stepping.zero_grad()
            loss(model, x, y).backward()
            if before_step:
                before_step(model)
            stepping.step()
            if after_step:
                after_step(model)

    return train


class Silo:
    def __init__(self, train=None, model=network, loader=None, local=(), steps=None, app=None, **settings):
        data = DataLoader(DATA, 16) if loader is None else loader
        self.app = app or umbel.torch.federate(
            model, train or script(), dict.fromkeys, lambda: (data, None), steps=steps
        )
        self.model, self.settings = make(self.app, 0, {}, local).arrays, settings

    def context(self, limits=(NO_NOISE,), clip=1.0, secret=False, round_=1, cut_at=None, **demands):
        demands.setdefault("persons", self.app._persons is not None)
        self.terms = DpSgd(clip, limits, secret, **demands)
        self.counter = counter = StepCounter(is_time_up=lambda: cut_at is not None and counter.done >= cut_at)
        seed_globals(0, round_, "a")
        return make_context(silo="a", round=round_, dp_sgd=self.terms, counter=counter, **self.settings)

    def check(self, **how):
        return self.app.check_dp_sgd(self.context(round_=0, **how))

    def fit(self, **how):
        """Returns the trained model. Each call begins with the initial one."""
        update = self.app.fit(self.model, self.context(**how))
        assert self.terms.noise_multiplier > 0
        return {name: np.array(array) for name, array in update.parameters.items()}
