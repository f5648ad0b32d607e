"""``python -m umbel.images.probe APP``: calls a job's `initial` in its image as the server does, and measures it.

APP is a JSON list with the arguments of `umbel.client.initial`. If it is empty, nothing is done. A job with a program
has no `initial`: then APP is `PROGRAM`, its client and its program, which are imported. The last line on stdout is a
`ImageFacts`, as a JSON list. The line before it has `LAYOUT` and the shared tensors, if there is a model.

With `STAGE` after APP, it also sorts the files into layers; see `staging`.
"""

import contextlib
import importlib.util
import io
import json
import math
import os
import resource
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

from safetensors import safe_open

from umbel.client.environment import workdir
from umbel.common.contracts.exit_codes import SCRIPT_FAILED
from umbel.common.contracts.initial_fault import InitialFault
from umbel.common.processes.popen import running_module
from umbel.images import compiler, staging
from umbel.tensors.frozen import ScriptFrozen

PROGRAM = "program"
STAGE = "--stage"
LAYOUT = "layout: "
CHECKPOINTED = "frozen bytes in checkpoints: "
NO_COMPILER = "torch has no compiler"  # a line of its own too
WROTE_FILES = "initial has written into its working directory"  # likewise


class ImageFacts(NamedTuple):
    """The sizes that were measured by running `initial` in an image.

    Attributes:
        peak: The peak memory of `initial`, in bytes.
        values: The number of values in the shared model.
        size: The size of the shared model, in bytes.
    """

    peak: int
    values: int = 0
    size: int = 0


def measure(model: Path) -> ImageFacts:
    peak = resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss * 1024
    if not model.exists():  # the job starts from a file, and its client has no `initial`
        return ImageFacts(peak)
    with safe_open(model, "numpy") as file:
        names = file.keys()
        return ImageFacts(
            peak, sum(math.prod(file.get_slice(name).get_shape()) for name in names), model.stat().st_size
        )


def tensors_of(model: Path) -> list[tuple[str, str, list[int], bool]]:
    """Returns the name, the safetensors type and the shape of each tensor, and whether it is a buffer."""
    with safe_open(model, "numpy") as file:
        buffers = json.loads((file.metadata() or {}).get("buffers", "[]"))
        names = file.keys()
        return [(n, file.get_slice(n).get_dtype(), file.get_slice(n).get_shape(), n in buffers) for n in names]


def read_script_frozen(model: Path) -> ScriptFrozen:
    with safe_open(model, "numpy") as file:
        return ScriptFrozen.read(file.metadata() or {})


def import_program(client: str, program: str) -> int:
    from umbel.client.loader import LoadError, load_app
    from umbel.programs.loading import load_program

    try:
        load_app(client, ())
        load_program(program, (), 0)
    except LoadError as error:
        InitialFault.of(error).report(str(error))
        return 2
    print(json.dumps(ImageFacts(resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024)))
    return 0


def _lacks_entries(overlay: Path, source: Path) -> bool:
    """Whether a file or folder of ``source`` was deleted from its writable view."""
    paths = (path.relative_to(source) for path in source.rglob("*"))
    return any("__pycache__" not in path.parts and not os.path.lexists(overlay / path) for path in paths)


def main(app: str) -> int:
    if not app:
        return 0
    words = json.loads(app)
    if words[0] == PROGRAM:
        return import_program(*words[1:])
    with tempfile.TemporaryDirectory() as scratch:
        model = Path(scratch, "initial.safetensors")
        arguments = [*words, f"--out={model}"]
        environment = {**os.environ, "HOME": scratch, "OMP_NUM_THREADS": "1"}  # a pod's home is empty
        print("calling `initial`", file=sys.stderr)
        with (
            workdir.provided(Path(scratch), alone=True) as overlay,  # at its end, only the written files are left
            running_module("umbel.client.initial", arguments, environment, stdout=sys.stderr) as child,
        ):
            code = child.wait()
            has_deleted = bool(overlay) and _lacks_entries(Path(scratch, workdir.NAME), Path.cwd())
        if code == SCRIPT_FAILED and "--optional" in words:  # it may need a GPU, and the server can do without it
            code = 0
        if code == 0:
            if has_deleted or Path(scratch, workdir.NAME).exists():
                print(WROTE_FILES)
            if model.exists():
                print(LAYOUT + json.dumps(tensors_of(model)))
                print(f"{CHECKPOINTED}{read_script_frozen(model).checkpoint_bytes}")
            if importlib.util.find_spec("torch") and compiler.list_missing():
                print(NO_COMPILER)
            print(json.dumps(measure(model)))
        return code


def stage(app: str) -> int:
    """Calls `initial` for its downloads, and then sorts the job's files. Returns an exit code."""
    with contextlib.redirect_stdout(io.StringIO()):  # the measurements are for the check, not for the build log
        code = staging.download_weights(lambda: main(app), staging.WEIGHTS)
    if code == 0:
        staging.sort_files(staging.APP, staging.LAYERS)
    return code


if __name__ == "__main__":
    sys.exit(stage(sys.argv[1]) if STAGE in sys.argv[2:] else main(sys.argv[1]))
