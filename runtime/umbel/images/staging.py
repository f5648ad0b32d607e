"""In the image: sorts a job's files into the folders that become its last layers, so that only a change travels.

The Containerfile's stage `staging` has the job's folder in /app, and the weights of the job's last image in
/opt/weights. The final stage copies the folders from there, one layer each. A builder reuses such a layer if its
content is the same, although this stage has run again.
"""

import filecmp
import hashlib
import os
import re
import shutil
import stat
from collections.abc import Callable, Iterable
from pathlib import Path

APP = Path("/app")
WEIGHTS = Path("/opt/weights")
TORCH_FOLDER = "torch"  # in WEIGHTS
LAYERS = Path("/opt/layers")
LARGE_BYTES = 256 * 1024


def download_weights(call_initial: Callable[[], int], weights: Path) -> int:
    """Lets `initial` download what ``weights`` lacks. Returns its exit code.

    If it lacks anything, the job names other weights than before. Then the earlier ones are removed, and a second call
    fetches those of them that the job still needs.
    """
    earlier = _list_files(weights)
    reused = {path for path in earlier if _is_reusable(weights, path)}
    _remove_files(weights, earlier - reused)
    code = call_initial()
    if code or not reused or _list_files(weights) <= earlier:
        return code
    _remove_files(weights, reused)
    return call_initial()


def are_all_reusable(weights: Path) -> bool:
    """Whether the next build would keep all of these weights."""
    return all(_is_reusable(weights, path) for path in _list_files(weights))


def _is_reusable(weights: Path, path: Path) -> bool:
    """torch.hub takes any file of the right name, from whatever address it came. So its files are reused only if the
    name has the beginning of their SHA-256, as torchvision's do. Hugging Face checks its own against its hub."""
    if path.parts[0] != TORCH_FOLDER:
        return True
    named = re.search(r"-([0-9a-f]{8,})\.", path.name)
    if named is None or not (weights / path).is_file():
        return False
    with (weights / path).open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest().startswith(named[1])


def _remove_files(weights: Path, paths: Iterable[Path]) -> None:
    for path in paths:
        (weights / path).unlink(missing_ok=True)
    # torch.hub would take an empty folder for a download.
    for parent, _, _ in os.walk(weights, topdown=False):
        if parent != str(weights) and not os.listdir(parent):
            os.rmdir(parent)


def sort_files(app: Path, layers: Path) -> None:
    """Moves the large files of ``app`` to ``layers/large``, and the other files to ``layers/small``. Only Python code
    and links stay. What an earlier layer has already is in ``layers/below``, and is removed from ``app``."""
    for path in sorted(_list_files(app)):
        file = app / path
        facts = file.lstat()
        if not stat.S_ISREG(facts.st_mode):
            continue
        if _is_usable_copy(layers / "below" / path, file):
            file.unlink()
        elif not is_code(file):
            target = layers / ("large" if facts.st_size >= LARGE_BYTES else "small") / path
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.move(file, target)


def is_code(file: Path) -> bool:
    """Whether the file belongs in the last layer, as small Python files and links do."""
    return file.is_symlink() or (file.suffix == ".py" and file.is_file() and file.stat().st_size < LARGE_BYTES)


def _is_usable_copy(copy: Path, file: Path) -> bool:
    """Whether ``copy`` has the file's content and mode, and a pod's user may read it."""
    if not copy.is_file() or copy.lstat().st_mode != file.lstat().st_mode:
        return False
    return bool(copy.stat().st_mode & stat.S_IROTH) and filecmp.cmp(copy, file, shallow=False)


def _list_files(folder: Path) -> set[Path]:
    return {Path(parent, name).relative_to(folder) for parent, _, names in os.walk(folder) for name in names}
