"""A loop inside the function that Hydra calls, in a new folder for each start."""

from pathlib import Path

import hydra
import numpy as np

from umbel import script


@hydra.main(version_base=None, config_path=".", config_name="hydra_config")
def main(config):
    train, held_out = np.split(np.load(Path(config.data, "rows.npy")), 2)
    model = {"w": np.zeros(3)}
    for _ in script.rounds(range(config.epochs), model, examples=len(train)):
        model["w"] -= 0.01 * train[:, :3].T @ (train[:, :3] @ model["w"] - train[:, 3])
        script.exchange()
        loss = np.mean((held_out[:, :3] @ model["w"] - held_out[:, 3]) ** 2)
        script.report(len(held_out), loss=loss)
    np.savez("result.npz", loss=loss, **model)


main()
