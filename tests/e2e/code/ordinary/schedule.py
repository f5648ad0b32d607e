"""Has momentum and a schedule, which Umbel keeps without `keep`. A test can hold it back in an epoch."""

import torch
import ward

from umbel import script

x, y, x_test, y_test = (torch.tensor(array, dtype=torch.float64) for array in ward.load())
model = torch.nn.ParameterDict({"w": torch.zeros(2, dtype=torch.float64)})
optimizer = torch.optim.SGD(model.parameters(), lr=1, momentum=0.9)
schedule = torch.optim.lr_scheduler.StepLR(optimizer, step_size=1, gamma=0.5)
criterion = torch.nn.BCEWithLogitsLoss()
for epoch in script.rounds(range(4), model, examples=len(y)):
    ward.wait_if_held(epoch)
    optimizer.zero_grad()
    criterion(x @ model["w"], y).backward()
    optimizer.step()
    schedule.step()
    script.exchange()
    script.report(len(y_test), loss=criterion(x_test @ model["w"], y_test).item())
