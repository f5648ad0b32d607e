"""The memory and time of Dice over many scans, against one scan.

    python benchmarks/segmentation.py [--scans N] [--shape X Y Z]

Each scan has a mask and a prediction of one byte a voxel, and is measured by voxel and by case. Memory is the peak of
what Python and NumPy have allocated, the scans included.
"""

import argparse
import time
import tracemalloc

import numpy as np

import umbel

MIB = 2**20


def measure_one(shape: tuple[int, ...], number: int) -> dict[str, float]:
    mask, predicted = np.zeros((2, 1, 1, *shape), np.uint8)
    mask[:, :, : shape[0] // 4], predicted[:, :, number : shape[0] // 3] = 1, 1
    return {
        "by voxel": umbel.metrics.dice(mask, predicted),
        "by case": umbel.metrics.dice_by_case(mask, predicted, num_classes=2, include_background=False),
    }


def measure(shape: tuple[int, ...], scans: int) -> tuple[float, float]:
    """Returns the peak in MiB, and the CPU seconds for each scan."""
    totals, started = umbel.metrics.Totals(), time.process_time()
    tracemalloc.start()
    for number in range(scans):
        totals.add(measure_one(shape, number))
    totals.result()
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    return peak / MIB, (time.process_time() - started) / scans


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scans", type=int, default=20)
    parser.add_argument("--shape", type=int, nargs=3, default=[512, 512, 200])
    arguments = parser.parse_args()
    shape = tuple(arguments.shape)
    print(f"the two masks of one scan: {2 * np.prod(shape) / MIB:.1f} MiB")
    for scans in (1, arguments.scans):
        peak, seconds = measure(shape, scans)
        print(f"{scans:3} scans: peak {peak:.1f} MiB, {seconds:.2f} CPU seconds for each")


if __name__ == "__main__":
    main()
