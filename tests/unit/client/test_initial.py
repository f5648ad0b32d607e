"""The process that makes the initial model, and the import of the client that a job names."""

import json
import os
import subprocess
import sys

import numpy as np
import pytest

from umbel.client.loader import LoadError, load
from umbel.client.storage.tensor_files import read_tensors

APP = """
import numpy as np, random, umbel
class App(umbel.Client):
    def initial(self, ctx):
        assert (ctx.silo, ctx.state_dir) == ("", None)
        return {"w": np.full(2, ctx.config["size"], np.float32), "g": ctx.generator.random(1),
                "n": umbel.buffer(np.int64(3)), "r": np.array(random.random()), "head.w": np.zeros(1)}
    def num_examples(self, ctx): ...
    def fit(self, parameters, ctx): ...
app = App()
no_client = 3
Only = App
class Bad(App):
    def initial(self, ctx): return {"w": np.zeros(1, complex)}
bad = Bad()
class Nested(App):
    def initial(self, ctx): return {"layer": {"w": np.zeros(1)}}
nested = Nested()
class Ragged(App):
    def initial(self, ctx): return {"w": [[1, 2], [3]]}
ragged = Ragged()
class Raising(App):
    def initial(self, ctx): raise KeyError("size")
raising = Raising()
class Debugged(App):
    def initial(self, ctx): breakpoint()
debugged = Debugged()
class Empty(App):
    def initial(self, ctx): return {}
empty = Empty()
class Without(App):
    initial = umbel.Client.initial
without = Without()
"""


READS_OPTIONS = """
import argparse, sys
parser = argparse.ArgumentParser()
parser.add_argument("--size", type=int, default=7)
arguments = parser.parse_args()
from their_client import App, np
class Sized(App):
    def initial(self, ctx): return {"w": np.full(2, arguments.size), "named": np.array(parser.prog == "options.py")}
app = Sized()
"""


LEAVES_A_THREAD = """
import threading
from their_client import app
threading.Thread(target=threading.Event().wait).start()
"""


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "their_client.py").write_text(APP)
    (tmp_path / "broken.py").write_text("import their_client\n1 / 0\n")
    (tmp_path / "options.py").write_text(READS_OPTIONS)
    (tmp_path / "demands.py").write_text(READS_OPTIONS.replace("default=7", "required=True"))
    (tmp_path / "leaves.py").write_text("raise SystemExit")
    (tmp_path / "panics.py").write_text("class Panic(BaseException): pass\nraise Panic('at line 1\\nin a library')")
    (tmp_path / "reads.py").write_text("open('table.csv')")
    (tmp_path / "threads.py").write_text(LEAVES_A_THREAD)
    (tmp_path / "needs.py").write_text("import a_package_nobody_has\n")
    return tmp_path


def make(folder, reference="their_client:app", seed=0, out="out.safetensors", **options):
    arguments = ["--client", reference, "--seed", str(seed), "--path", str(folder), "--out", str(folder / out)]
    arguments += ["--config", json.dumps({"size": 4})]
    for name, value in options.items():
        arguments += [f"--{name.replace('_', '-')}", json.dumps(value)]
    command = [sys.executable, "-m", "umbel.client.initial", *arguments]
    return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)


def test_writes_the_shared_arrays_and_the_names_of_the_buffers(folder):
    assert make(folder, local_parameters=["head.*"]).returncode == 0
    arrays, metadata = read_tensors(folder / "out.safetensors")
    assert set(arrays) == {"w", "g", "n", "r"}
    assert arrays["w"].tolist() == [4, 4]
    assert (arrays["n"].shape, arrays["n"].dtype) == ((), np.int64)
    assert json.loads(metadata["buffers"]) == ["n"]


def test_the_seed_decides_every_draw(folder):
    for out, seed in (("a", 1), ("b", 1), ("c", 2)):
        assert make(folder, seed=seed, out=out).returncode == 0
    a, b, c = (read_tensors(folder / out)[0] for out in "abc")
    assert (a["g"], a["r"]) == (b["g"], b["r"])
    assert a["g"] != c["g"]
    assert a["r"] != c["r"]


def test_a_script_that_reads_options_runs_with_its_defaults(folder):
    assert make(folder, "options:app").returncode == 0
    arrays, _ = read_tensors(folder / "out.safetensors")
    assert arrays["w"].tolist() == [7, 7]
    assert arrays["named"]


def test_a_thread_that_never_ends_does_not_keep_the_process(folder):
    assert make(folder, "threads:app").returncode == 0
    assert (folder / "out.safetensors").exists()


@pytest.mark.parametrize(
    ("reference", "last_line"),
    [
        ("their_client:bad", "umbel: `initial` returned 'w' as complex128; use one of"),
        ("their_client:nested", "umbel: `initial` returned 'layer' as a mapping; use flat names, like 'layer.w'"),
        ("their_client:ragged", "umbel: `initial` returned 'w', which is not an array: setting an array element with"),
        ("their_client:raising", "umbel: `initial` raised KeyError: 'size' (their_client.py, line "),
        ("their_client:empty", "umbel: `initial` returned dict; return a dict of arrays by name"),
        ("their_client:without", "umbel: this client has no `initial`"),
        ("broken:app", "umbel: spec.app.client: importing broken raised ZeroDivisionError"),
        (
            "demands:app",
            "umbel: spec.app.client: importing demands exited the process: an argument is missing;",
        ),
        ("leaves:app", "umbel: spec.app.client: importing leaves called sys.exit(None); run that only if __name__ is"),
        ("panics:app", "umbel: spec.app.client: importing panics raised Panic: at line 1 in a library"),
        (
            "reads:app",
            "umbel: spec.app.client: importing reads raised FileNotFoundError: [Errno 2] No such file or directory: "
            "'table.csv' in {cwd}; use Path(__file__).parent",
        ),
        ("nowhere:app", "umbel: spec.app.client: nowhere:app: no module 'nowhere'"),
    ],
)
def test_the_last_line_says_what_is_wrong(folder, reference, last_line, tmp_path_factory, monkeypatch):
    monkeypatch.chdir(tmp_path_factory.mktemp("cwd"))
    done = make(folder, reference)
    assert done.returncode == 1
    assert done.stderr.strip().splitlines()[-1].startswith(last_line.format(cwd=os.getcwd()))
    assert not (folder / "out.safetensors").exists()


@pytest.mark.parametrize(("patterns", "fault"), [(["*"], "matches every tensor"), (["heads.*"], "matches no tensor")])
def test_local_parameters_that_fit_all_tensors_or_none_are_refused(folder, patterns, fault):
    done = make(folder, local_parameters=patterns)
    assert done.returncode == 1
    assert f"spec.model.localParameters: {fault}" in done.stderr


@pytest.mark.parametrize(
    ("reference", "fault"),
    [
        ("their_client", "is not of the form module:object"),
        (":app", "is not of the form module:object"),
        ("nowhere.at.all:app", "no module 'nowhere'; put it next to the manifest or install it"),
        ("their_client.py:app", "specify the module, not its file: their_client:app"),
        ("needs:app", "it imports 'a_package_nobody_has', which is not installed"),
        ("broken:app", "importing broken raised ZeroDivisionError: division by zero"),
        ("their_client:missing", "module their_client has no 'missing'"),
        ("their_client:no_client", "is a int, not an umbel.Client"),
        ("their_client:Only", "is a class; specify an instance"),
    ],
)
def test_a_client_that_cannot_be_loaded_is_reported_in_one_line(folder, monkeypatch, reference, fault):
    monkeypatch.syspath_prepend(str(folder))
    with pytest.raises(LoadError, match=r"^spec\.app\.client: ") as caught:
        load(reference)
    assert fault in str(caught.value)
    assert "\n" not in str(caught.value)
    for module in ("their_client", "broken", "needs"):
        sys.modules.pop(module, None)


def test_the_manifests_folder_comes_first_on_the_import_path(folder, monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))
    assert type(load("their_client:app", [str(folder)])).__name__ == "App"
    assert sys.path[0] == str(folder)
    sys.modules.pop("their_client", None)


def test_a_file_with_the_name_of_another_module_is_named(folder, monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))
    (folder / "signal.py").write_text(APP)
    with pytest.raises(LoadError, match=r"signal\.py: another module is also named signal; rename the file"):
        load("signal:app", [str(folder)])


def test_a_breakpoint_without_a_terminal_is_reported_in_one_line(folder):
    done = make(folder, "their_client:debugged")
    assert done.returncode == 1
    _values, line = done.stderr.splitlines()
    assert line.startswith("umbel: breakpoint() in their_client.py, line ")
    assert line.endswith("without a terminal; remove it, or debug a silo: umbel run JOB --silo NAME")
