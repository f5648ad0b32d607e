"""A generator and a discriminator, each with its own Adam. The generator is the model that its author wants."""

import torch
from silo_data import die_if_marked, load_splits
from torch import nn
from torch.utils.data import DataLoader

from umbel import script

torch.manual_seed(0)
train, val, _ = load_splits()
generator = nn.Linear(2, 3)
discriminator = nn.Sequential(nn.Linear(3, 4), nn.Tanh(), nn.Linear(4, 1))
criterion = nn.BCEWithLogitsLoss()
optimizer_g = torch.optim.Adam(generator.parameters(), lr=0.02, betas=(0.5, 0.999))
optimizer_d = torch.optim.Adam(discriminator.parameters(), lr=0.01, betas=(0.5, 0.999))
fixed_noise = torch.linspace(-1, 1, 16).view(8, 2)
ones, zeros = torch.ones(8, 1), torch.zeros(8, 1)

for epoch in script.rounds(range(4), generator, examples=len(train)):
    noise = torch.Generator().manual_seed(epoch)
    for real, _ in DataLoader(train, batch_size=8):
        fake = generator(torch.randn(8, 2, generator=noise))
        discriminator.zero_grad()
        criterion(discriminator(real), ones).backward()
        criterion(discriminator(fake.detach()), zeros).backward()
        optimizer_d.step()
        die_if_marked(epoch)
        generator.zero_grad()
        criterion(discriminator(fake), ones).backward()
        optimizer_g.step()
    script.exchange()
    with torch.no_grad():
        script.report(len(val), loss=criterion(discriminator(generator(fixed_noise)), ones))
