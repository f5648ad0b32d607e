"""Finds a silo in which the same script would give a class, a column or a value another meaning than on the sample.

Silos' data differ from the sample in many harmless ways. So each check refuses one narrow case, which is wrong unless
the script declares otherwise. Only the failure's code leaves the silo.
"""

import csv
import gzip
import itertools
import warnings
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import numpy as np

from umbel.common.contracts import failure_codes
from umbel.script.messages import ClassFolder, DataUse, Fitted
from umbel.sdk.api import WrongResult
from umbel.sdk.data_names import listed

TEXT_SUFFIXES = (".csv", ".tsv", ".txt", ".data", ".gz")
SHEET_SUFFIXES = (".xlsx", ".xls", ".ods")
PARQUET = ".parquet"
MOST_TABLES = 100  # of a sample that is a folder
LONGEST_HEADER = 1 << 22  # characters
TOLERANCE = 1e-6  # relative; the same rows give sums that differ slightly with the number of threads


def check_data(
    use: DataUse, *, data: Path, sample: Path, has_features: bool, use_of_sample: Callable[[], DataUse]
) -> None:
    """Raises WrongResult if the script reads the silo's data in another way than the sample.

    Args:
        has_features: Whether the job declares spec.data.features.
        use_of_sample: Runs the script on the sample.
    """
    for folder in use.class_folders:
        _check_classes(folder, data.absolute(), sample)
    if not (has_features and use.reads_names):
        for own, of_sample in itertools.islice(_pair_tables(data, sample), MOST_TABLES):
            _check_columns(own, of_sample)
    if use.fits:
        _check_fits(use.fits, use_of_sample().fits)


# ---- classes


def _check_classes(folder: ClassFolder, data: Path, sample: Path) -> None:
    for root, base in ((Path(folder.root), data), (Path(folder.root).resolve(), data.resolve())):
        if root.is_relative_to(base):
            expected = sorted(path.name for path in (sample / root.relative_to(base)).glob("*/"))
            own = list(folder.classes)
            if set(own) < set(expected) and own != expected[: len(own)]:
                missing = [name for name in expected if name not in own]
                raise WrongResult(failure_codes.CLASS_NUMBERS_DIFFER, f"{root} lacks {listed(missing)}")
            return


# ---- columns


def _pair_tables(data: Path, sample: Path) -> Iterator[tuple[Path, Path]]:
    """Yields each of the silo's tables that has a counterpart in the sample, with that counterpart."""
    if data.is_file() and sample.is_file():
        yield data, sample
    elif sample.is_dir():
        for path in sorted(sample.rglob("*")):
            own = data / path.relative_to(sample)
            if path.suffix.lower() in (*TEXT_SUFFIXES, *SHEET_SUFFIXES, PARQUET) and own.is_file():
                yield own, path


def _check_columns(own: Path, of_sample: Path) -> None:
    expected = _read_header(of_sample)
    if len(set(expected)) < len(expected) or all(map(_is_number, expected)):  # its first line is a row
        return
    found = _read_header(own)
    if found != expected and sorted(found) == sorted(expected):
        detail = f"{own} has {listed(found)}, and the sample {listed(expected)}"
        raise WrongResult(failure_codes.COLUMN_ORDER_DIFFERS, detail)


def _read_header(path: Path) -> list[str]:
    """Returns no names for a file that is no table, or that the script does not read either."""
    suffix = path.suffix.lower()
    try:
        if suffix == PARQUET:
            import pyarrow.parquet

            return list(pyarrow.parquet.read_schema(path).names)
        if suffix in SHEET_SUFFIXES:
            import pandas

            with warnings.catch_warnings(action="ignore"):  # such as those about a sheet's styles
                return [str(name) for name in pandas.read_excel(path, nrows=0).columns]
        with (gzip.open if suffix == ".gz" else open)(path, "rt", encoding="utf-8-sig", errors="replace") as file:
            line = file.readline(LONGEST_HEADER).strip()
        rows = (next(csv.reader([line], delimiter=mark, skipinitialspace=True)) for mark in ",;\t|")
        names = max(rows, key=len)
        return [name.strip() for name in names] if len(names) > 1 else line.split()
    except Exception:  # each reader has its own exceptions, and may not be installed
        return []


def _is_number(text: str) -> bool:
    try:
        float(text)
    except ValueError:
        return False
    return True


# ---- scalers and encoders


def _check_fits(own: Sequence[Fitted], of_sample: Sequence[Fitted]) -> None:
    for kind in dict.fromkeys(fitted.kind for fitted in own):
        here = [fitted for fitted in own if fitted.kind == kind]
        there = [fitted for fitted in of_sample if fitted.kind == kind]
        if len(here) != len(there):  # the script fits one for each recording or patient, which no two silos share
            continue
        for first, second in zip(here, there, strict=True):
            if not _have_same_values(first, second):
                raise WrongResult(failure_codes.SCALER_DIFFERS, kind)
            if not all(map(_have_same_numbers, first.labels, second.labels, strict=False)):
                raise WrongResult(failure_codes.ENCODER_DIFFERS, kind)


def _have_same_values(first: Fitted, second: Fitted) -> bool:
    if [array.shape for array in first.values] != [array.shape for array in second.values]:
        return False
    pairs = zip(first.values, second.values, strict=True)
    return all(np.allclose(one, other, rtol=TOLERANCE, atol=1e-12, equal_nan=True) for one, other in pairs)


def _have_same_numbers(own: Sequence[str], of_sample: Sequence[str]) -> bool:
    """Either may have more labels at its end, since these shift no number."""
    return all(one == other for one, other in zip(own, of_sample, strict=False))
