"""The time that `umbel submit` takes from one changed line to the model and report, on the demo, compared with an
earlier commit (0.11.0 or later).

    make demo && . runs/demo/env
    python benchmarks/edit_to_result.py COMMIT [--repeat N]

It needs root, as every build in the demo does. The job is the demo's own NumPy script. Each version has a copy of it,
for which it writes its own Containerfile. A first pass, which is not counted, fills the builder's cache. Then the
versions take turns, and the figures are medians. Only the command is the earlier commit's: both versions use the
demo's hub, silos and client image.
"""

import argparse
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from against_release import ROOT, checkout

DEMO = ROOT / "hack/demo"
PACKAGES = ("runtime", "operator")
UMBEL = (sys.executable, "-m", "umbel")


def write_job(folder: Path) -> None:
    shutil.copytree(DEMO / "training", folder, ignore=shutil.ignore_patterns("Containerfile"))
    (folder / "job.yaml").write_text((DEMO / "training.yaml").read_text().replace("demo-training", folder.name))


def measure(job: Path, sources: Path) -> float:
    """Changes a line of the job's script, and returns the seconds that `umbel submit` then takes."""
    with (job / "train.py").open("a") as script:
        script.write(f"# changed at {time.time()}\n")
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(str(sources / package) for package in PACKAGES)}
    command = [*UMBEL, "submit", job.name, "--push", f"{os.environ['REGISTRY']}/{job.name}", "--plain-http"]
    began = time.monotonic()
    done = subprocess.run(command, cwd=job.parent, env=environment, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemExit(f"{' '.join(command)} has failed:\n{done.stdout}{done.stderr}")
    return time.monotonic() - began


def remove_from_hub(name: str) -> None:
    subprocess.run(["kubectl", "delete", "federatedjob", name, "--ignore-not-found"], capture_output=True, check=False)
    subprocess.run(["kubectl", "delete", "pvc", "-l", f"umbel.dev/job={name}"], capture_output=True, check=False)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit")
    parser.add_argument("--repeat", type=int, default=3)
    options = parser.parse_args()
    if os.environ.get("KUBECONFIG") != str(ROOT / "runs/demo/kubeconfig"):  # it deletes jobs and volumes
        raise SystemExit("this shell is not the demo's; run `make demo`, and then `. runs/demo/env`")
    with tempfile.TemporaryDirectory(prefix="umbel-bench-") as temporary:
        home = Path(temporary)
        checkout(options.commit, home, PACKAGES)
        versions = {"loop-before": home, "loop-now": ROOT}
        seconds: dict[str, list[float]] = {name: [] for name in versions}
        for name, sources in versions.items():
            remove_from_hub(name)  # a killed run has left its jobs
            write_job(home / name)
            subprocess.run([sys.executable, "-m", "compileall", "-q", *PACKAGES], cwd=sources, check=True)
        try:
            for number in range(1 + options.repeat):
                for name, sources in versions.items():
                    seconds[name].append(measure(home / name, sources))
                    print(f"pass {number}, {name}: {seconds[name][-1]:.1f} s", file=sys.stderr, flush=True)
        finally:
            for name in versions:
                remove_from_hub(name)
    before, now = (statistics.median(passes[1:]) for passes in seconds.values())
    print(f"| {options.commit}, s | now, s | × |\n|---|---|---|\n| {before:.1f} | {now:.1f} | {now / before:.2f} |")


if __name__ == "__main__":
    main()
