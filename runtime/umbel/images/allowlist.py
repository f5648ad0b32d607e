"""The files that go into a job's image without a line in the ignore file.

Only a file's path and size count, so the decision reads no data.
"""

import contextlib
import os
import re
from fnmatch import fnmatchcase
from pathlib import Path

from umbel.server.storage import shards

CODE_SUFFIXES = (".py", ".pyi", ".pyx", ".pxd", ".sh", ".r", ".jl", ".c", ".h", ".cc", ".cpp", ".hpp", ".cu", ".cuh")
BUILD_FILES = (
    *("Containerfile", "Dockerfile", "Makefile", "CMakeLists.txt", "MANIFEST.in", "setup.cfg", "py.typed"),
    *("requirements*.txt", "constraints*.txt", "pyproject*.toml", "uv.lock", "poetry.lock"),
)
MAX_CONFIG_BYTES = 64 * 1024
CONFIG_SUFFIXES = (".yaml", ".yml", ".toml", ".ini", ".cfg", ".json")
CONFIG_NAME = re.compile(r"(.*[._-])?config|config[._-].*|settings|params|hparams|hyperparameters")
CONFIG_FOLDERS = {"conf", "config", "configs"}
# What `from_pretrained` reads from the folder of a model and its tokenizer.
PRETRAINED_FILES = (
    *("*.safetensors", "*.safetensors.index.json", "*config.json", "tokenizer.json", "*.model", "*.tiktoken"),
    *("vocab.json", "vocab.txt", "merges.txt", "special_tokens_map.json", "added_tokens.json", "chat_template.*"),
)


def is_code(path: Path) -> bool:
    """Whether the file is source code, or says how to build or install it."""
    if path.suffix.lower() in CODE_SUFFIXES or (path.parent.name, path.suffix) == ("requirements", ".txt"):
        return True
    return any(fnmatchcase(path.name, pattern) for pattern in BUILD_FILES)


def is_configuration(folder: Path, path: Path, *, is_beside_code: bool) -> bool:
    """Whether the file is small, and named as configuration.

    The format alone says nothing, since patients.json is small too. Nor does a configuration folder vouch for JSON,
    which is the usual format of lists of cases. A config.json without code beside it belongs to a scan or a model, and
    a part of a model's folder could load as a tokenizer without a vocabulary.
    """
    suffix = path.suffix.lower()
    if suffix not in CONFIG_SUFFIXES or path.parts[0].lower() == "data":
        return False
    has_config_name = CONFIG_NAME.fullmatch(path.stem.lower()) is not None
    if CONFIG_FOLDERS.isdisjoint(path.parent.parts):
        is_named = has_config_name and is_beside_code
    else:
        is_named = has_config_name or suffix != ".json"
    return is_named and (folder / path).lstat().st_size <= MAX_CONFIG_BYTES


def list_initial_files(folder: Path, uri: str) -> set[Path]:
    """Returns the files of ``spec.model.initial.uri``, with the targets of their links, relative to ``folder``."""
    local = uri.removeprefix("file://").removeprefix("/app/")
    if not local or "://" in local:
        return set()
    named = Path(os.path.normpath(folder / local))
    files = [named]
    if os.path.isdir(named):
        files += [file for pattern in PRETRAINED_FILES for file in named.glob(pattern)]
    elif shards.is_index(named.name):
        with contextlib.suppress(OSError, ValueError):  # the server reports a faulty index
            files += [named.parent / name for name in shards.read_index(named).shards]
    files += [Path(os.path.realpath(file)) for file in files]
    return {file.relative_to(folder) for file in files if file.is_relative_to(folder)}
