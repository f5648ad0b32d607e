"""An image classifier whose classes are the names of folders."""

import torch
from silo_data import FOLDER, die_if_marked
from torch import nn
from torch.utils.data import DataLoader
from torchvision import datasets, transforms

from umbel import script

torch.manual_seed(0)
splits = {name: datasets.ImageFolder(FOLDER / name, transforms.ToTensor()) for name in ("train", "val")}
model = nn.Sequential(nn.Flatten(), nn.Linear(3, 3))
criterion = nn.CrossEntropyLoss()
optimizer = torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.9)
scheduler = torch.optim.lr_scheduler.StepLR(optimizer, step_size=3, gamma=0.1)

for epoch in script.rounds(range(4), model, examples=len(splits["train"])):
    for images, labels in DataLoader(splits["train"], batch_size=8):
        optimizer.zero_grad()
        criterion(model(images), labels).backward()
        optimizer.step()
        die_if_marked(epoch)
    scheduler.step()
    script.exchange()
    with torch.no_grad():
        total = sum(criterion(model(x), y).item() * len(y) for x, y in DataLoader(splits["val"], batch_size=8))
    script.report(len(splits["val"]), loss=total / len(splits["val"]))
