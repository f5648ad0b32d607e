"""Files whose cells have types give the same columns as a CSV file would."""

from __future__ import annotations

import numpy as np
import pyarrow as pa
import pyarrow.parquet
import pytest

from umbel.analytics.tables.table import Table


def read(path, columns, **settings):
    with Table.open(path, columns, settings) as table:
        (batch,) = table.batches()
    return {name: [None if np.isnan(it) else it for it in values.tolist()] for name, values in batch.items()}


@pytest.mark.parametrize("dtype", [np.float16, np.float32, np.float64])
def test_a_narrow_float_is_the_decimal_that_was_stored(tmp_path, dtype):
    stored = pa.array(np.array([0.7, 0.1, 99.9, np.nan, 32768], dtype), from_pandas=True)
    pyarrow.parquet.write_table(pa.table({"f": stored}), path := tmp_path / "t.parquet")
    columns = {"f": {"missing": [99.9]}, "high": {"compute": "f >= 0.7"}, "listed": {"compute": "f in [0.1]"}}
    assert read(path, columns) == {
        "f": [0.7, 0.1, None, None, 32768],
        "high": [1, 0, None, None, 1],
        "listed": [0, 1, None, None, 0],
    }


def test_a_missing_code_that_float32_cannot_hold(tmp_path):
    pyarrow.parquet.write_table(pa.table({"f": np.float32([99999999, 1])}), path := tmp_path / "t.parquet")
    assert read(path, {"f": {"missing": [99999999]}}) == {"f": [None, 1]}
