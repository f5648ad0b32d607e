"""Matrix factorization with sparse gradients. The table of users has a row for each of the silo's own."""

import pandas as pd
import torch
from silo_data import FOLDER, die_if_marked
from torch import nn
from torch.nn.functional import mse_loss

from umbel import script


class Factorization(nn.Module):
    def __init__(self, users, films):
        super().__init__()
        self.films = nn.Embedding(films, 2, sparse=True)
        self.users = nn.Embedding(users, 2, sparse=True)

    def forward(self, pairs):
        return (self.users(pairs[:, 0]) * self.films(pairs[:, 1])).sum(1)


table = pd.read_csv(FOLDER / "table.csv")
table["user"], users = pd.factorize(table["user"], sort=True)
x, x_val = torch.tensor(table[["user", "film"]].to_numpy()).chunk(2)
y, y_val = torch.tensor(table["stars"].to_numpy(), dtype=torch.float32).chunk(2)

torch.manual_seed(0)
model = Factorization(len(users), films=5)
optimizer = torch.optim.SparseAdam(model.parameters(), lr=0.05)
for epoch in script.rounds(range(4), model, examples=len(x)):
    for pairs, stars in zip(x.split(8), y.split(8), strict=True):
        optimizer.zero_grad()
        mse_loss(model(pairs), stars).backward()
        optimizer.step()
        die_if_marked(epoch)
    script.exchange()
    script.report(len(x_val), loss=mse_loss(model(x_val), y_val).item())
