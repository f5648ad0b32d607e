"""A regression on a table that scikit-learn has scaled."""

import pandas as pd
import torch
from silo_data import FOLDER, die_if_marked
from sklearn.model_selection import train_test_split
from sklearn.preprocessing import StandardScaler
from torch.nn.functional import mse_loss

from umbel import script

table = pd.read_csv(FOLDER / "table.csv")
features, targets = table[["age", "dose", "weight"]].to_numpy(), table[["response"]].to_numpy()
x, x_val, y, y_val = train_test_split(features, targets, test_size=0.5, shuffle=False)
scaler = StandardScaler()
x, x_val = scaler.fit_transform(x), scaler.transform(x_val)
x, x_val, y, y_val = (torch.tensor(array, dtype=torch.float32) for array in (x, x_val, y, y_val))

torch.manual_seed(0)
model = torch.nn.Linear(3, 1)
optimizer = torch.optim.Adam(model.parameters(), lr=0.05)
for epoch in script.rounds(range(4), model, examples=len(x)):
    for inputs, expected in zip(x.split(8), y.split(8), strict=True):
        optimizer.zero_grad()
        mse_loss(model(inputs), expected).backward()
        optimizer.step()
        die_if_marked(epoch)
    script.exchange()
    script.report(len(x_val), loss=mse_loss(model(x_val), y_val).item())
