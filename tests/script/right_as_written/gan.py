"""A Wasserstein GAN that learns the mean of the rows. Each player is frozen during the other's step."""

import torch
from regression import linear, tensors

from umbel import script

x, _, x_test, _ = tensors()
generator, critic = torch.nn.Embedding.from_pretrained(torch.ones(1, 3), freeze=False), linear()
model = torch.nn.ModuleDict({"generator": generator, "critic": critic})
optimizers = [torch.optim.SGD(player.parameters(), lr=0.2, momentum=0.5) for player in (critic, generator)]
schedulers = [torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5) for optimizer in optimizers]


def distance(real):
    return critic(real).mean() - critic(generator.weight).mean()


for _ in script.rounds(range(3), model, examples=len(x), keep=[*optimizers, *schedulers]):
    for player, sign, optimizer, scheduler in zip((critic, generator), (-1, 1), optimizers, schedulers, strict=True):
        model.requires_grad_(False)
        player.requires_grad_(True)
        optimizer.zero_grad()
        (sign * distance(x)).backward()
        optimizer.step()
        scheduler.step()
    script.exchange()
    script.report(len(x_test), loss=distance(x_test).item())
