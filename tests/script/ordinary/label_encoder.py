"""A classifier that takes all columns but the label as its features, and numbers the labels that it finds."""

import pandas as pd
import torch
from silo_data import FOLDER, die_if_marked
from sklearn.preprocessing import LabelEncoder
from torch.nn.functional import cross_entropy

from umbel import script

table = pd.read_csv(FOLDER / "table.csv")
x, x_val = torch.tensor(table.drop(columns="tree").to_numpy(), dtype=torch.float32).chunk(2)
y, y_val = torch.tensor(LabelEncoder().fit_transform(table["tree"])).chunk(2)

torch.manual_seed(0)
model = torch.nn.Linear(3, 3)
optimizer = torch.optim.Adam(model.parameters(), lr=0.05)
for epoch in script.rounds(range(4), model, examples=len(x)):
    for inputs, labels in zip(x.split(8), y.split(8), strict=True):
        optimizer.zero_grad()
        cross_entropy(model(inputs), labels).backward()
        optimizer.step()
        die_if_marked(epoch)
    script.exchange()
    script.report(len(x_val), loss=cross_entropy(model(x_val), y_val).item())
