"""Rewrites the base model's path in a saved PEFT adapter's config, so that the adapter loads from any folder."""

import json
import os
from pathlib import Path

from umbel.export.formats.reloading import LoadsOtherModel

CONFIG = "adapter_config.json"
BASE = "base_model_name_or_path"


def locate_base(config: Path, workdir: str, location: str | None = None) -> str:
    """Writes the base model's Hugging Face Hub name or absolute path into the adapter's config, and returns it.

    Args:
        config: The path of adapter_config.json.
        workdir: The user's original folder, against which relative paths are resolved.
        location: Where the base model was loaded from. Defaults to the value in the config.

    Raises:
        LoadsOtherModel: The base model has no location, because it was not loaded by ``from_pretrained``.
    """
    settings = json.loads(config.read_text("utf-8"))
    location = settings.get(BASE) if location is None else location
    if not location:
        raise LoadsOtherModel("its base model was not loaded by from_pretrained")
    if os.path.isdir(location):
        # This process works in a temporary copy of the user's folder.
        is_in_copy = not os.path.isabs(location) or Path(location).is_relative_to(Path.cwd())
        location = str(Path(workdir, os.path.relpath(location)).resolve()) if is_in_copy else location
    config.write_text(json.dumps(settings | {BASE: location}, indent=2, sort_keys=True) + "\n", "utf-8")
    return location
