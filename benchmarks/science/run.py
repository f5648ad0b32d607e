"""Try four published results again, with several seeds, and print mean ± standard deviation of each setting.

python benchmarks/science/run.py [--only STUDY] [--seeds N]
"""

import argparse
import inspect
import statistics
import time

from studies import STUDIES


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=STUDIES, help="one study; without it, all")
    parser.add_argument("--seeds", type=int, default=3, help="number of seeds, at least 2 (default: 3)")
    given = parser.parse_args()
    if given.seeds < 2:
        parser.error("--seeds: a standard deviation needs 2 or more")
    for name, study in STUDIES.items():
        if given.only in (None, name):
            began = time.monotonic()
            found = [study(seed) for seed in range(1, given.seeds + 1)]
            print(f"{name}: {inspect.getdoc(study)}\n")
            for setting in found[0]:
                values = [results[setting] for results in found]
                print(f"  {setting:28} {statistics.mean(values):8.3f} ± {statistics.stdev(values):.3f}")
            print(f"\n  {given.seeds} seeds, {time.monotonic() - began:.0f} s\n", flush=True)


if __name__ == "__main__":
    main()
