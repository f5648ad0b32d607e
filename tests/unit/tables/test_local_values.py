"""A site maps its own codes and units to those of the study."""

import numpy as np
import pytest
from pydantic import ValidationError

from umbel.tables.errors import TableError
from umbel.tables.settings import TableSettings
from umbel.tables.table import Table

TEXT = "Geschlecht;height;kelvin;smoker\nW;1,15;310,15;2\nm;-9;273,15;1\nU;1,8;;2\n"
VALUES = {
    "sex": {"codes": {"M": "male", "W": "female"}, "missing": ["U"]},
    "height": {"factor": 100, "missing": [-9]},
    "kelvin": {"offset": -273.15},
    "smoker": {"codes": {1: 2, 2: 0.5}},
}
COLUMNS = {
    "sex": {"levels": ["female", "male"], "other": True},
    "height": {"missing": [-9]},
    "tall": {"from": "height", "cuts": [115]},
    "kelvin": {},
    "smoker": {},
}


def read(folder, **changes):
    (folder / "t.csv").write_text(TEXT)
    settings = TableSettings.model_validate({"localNames": {"sex": "Geschlecht"}, "localValues": VALUES | changes})
    with Table.open(folder, COLUMNS, settings.model_dump(mode="json", by_alias=True, exclude_defaults=True)) as table:
        return next(table.batches())


def test_the_job_sees_the_codes_and_units_of_the_study(tmp_path):
    expected = [[0, 1, np.nan], [115, np.nan, 180], [1, np.nan, 1], [37, 0, np.nan], [0.5, 2, 0.5]]
    np.testing.assert_array_equal(list(read(tmp_path).values()), expected)


@pytest.mark.parametrize(
    ("changes", "for_the_hub", "for_the_silo"),
    [
        (
            {"sex": {"codes": {"M": "male"}}},
            ("UnknownLevel", "sex"),
            "row 2, column sex: 'W' is not one of the codes M",
        ),
        ({"height": {"factor": 100}}, ("TableAmbiguous", "height"), "row 3, column height: -9 could be the job's code"),
        ({"hieght": {"factor": 100}}, ("ColumnMissing", ""), "`localValues` has hieght"),
    ],
)
def test_a_value_that_the_mapping_does_not_cover(tmp_path, changes, for_the_hub, for_the_silo):
    with pytest.raises(TableError) as caught:
        read(tmp_path, **changes)
    assert (caught.value.reason, caught.value.detail) == for_the_hub
    assert for_the_silo in caught.value.text


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"b": {"factor": 2}}, "this silo does not offer"),
        ({"a": {"factor": 0}}, "other than 0"),
        ({"a": {"codes": {False: 0}}}, "in quotes"),
        ({"a": {"codes": {1: 0}, "factor": 2}}, "either codes"),
        ({"a": {"codes": {1: 0}, "missing": [1]}}, "the same code"),
    ],
)
def test_invalid_mappings(values, message):
    with pytest.raises(ValidationError, match=message):
        TableSettings.model_validate({"columns": ["a"], "localValues": values})
