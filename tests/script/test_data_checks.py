"""Comparing a silo's classes, columns, scalers and encoders with those of the sample."""

import gzip
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pandas as pd
import pytest
from sklearn import metrics, model_selection, preprocessing
from sklearn.compose import ColumnTransformer
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.utils.class_weight import compute_class_weight

from umbel.client.scripts.data_checks import check_data
from umbel.script.checkpoint import KeptObjects, LoopPosition
from umbel.script.made_objects import SCALERS, MadeObjects
from umbel.script.messages import ClassFolder, DataUse, ScriptTask
from umbel.sdk.api import WrongResult

NOTHING = DataUse()


def find_code(use: DataUse, data: Path, sample: Path, of_sample: DataUse | None = None, **more: Any) -> str:
    """Returns the failure's code, or "". Without ``of_sample``, the script must not be run on the sample."""
    more = {"has_features": False, "use_of_sample": lambda: of_sample or pytest.fail("it was run"), **more}
    try:
        check_data(use, data=data, sample=sample, **more)
    except WrongResult as error:
        return error.code.name
    return ""


@pytest.mark.parametrize(
    ("root", "classes", "code"),
    [
        ("train", "ac", "ClassNumbersDiffer"),
        ("train", "bc", "ClassNumbersDiffer"),
        ("train", "abc", ""),
        ("train", "ab", ""),
        ("train", "abcd", ""),
        ("train", "xy", ""),  # folders by patient
        ("test", "ac", ""),  # the sample has no such folder
        ("../public", "ac", ""),
    ],
)
def test_only_a_missing_class_that_shifts_others_is_refused(tmp_path: Path, root: str, classes: str, code: str) -> None:
    for name in "abc":
        (tmp_path / "sample/train" / name).mkdir(parents=True)
    (tmp_path / "sample/train/README").touch()
    use = DataUse([ClassFolder(str((tmp_path / "data" / root).resolve()), list(classes))])
    assert find_code(use, tmp_path / "data", tmp_path / "sample") == code


@pytest.mark.parametrize(
    ("sample", "own", "is_refused"),
    [
        (b"a,b,c\n", b"b,a,c\n", True),
        (b"a,b,c\n", b'\xef\xbb\xbf"b", "a",c\r\n', True),
        (b"a;b;c\n", b"b;a;c\r1;2;3", True),
        (b"a\tb\n", b"b\ta\n", True),
        (b"a b\n", b"b  a\n", True),
        (b"gr\xf6\xdfe,b\n", b"b,gr\xf6\xdfe\n", True),
        (b"a,b,c\n", b"\xef\xbb\xbfa,b,c\r\n", False),
        (b"a,b\n", b"b,a,c\n", False),
        (b"a,b,c\n", b"b,a\n", False),
        (b"1,0\n", b"0,1\n", False),
        (b"no,no,yes\n", b"no,yes,no\n", False),
        (b"", b"a,b\n", False),
    ],
)
def test_only_the_same_names_in_another_order_are_refused(
    tmp_path: Path, sample: bytes, own: bytes, is_refused: bool
) -> None:
    (tmp_path / "sample.csv").write_bytes(sample)
    (tmp_path / "own.csv").write_bytes(own)
    code = find_code(NOTHING, tmp_path / "own.csv", tmp_path / "sample.csv")
    assert code == ("ColumnOrderDiffers" if is_refused else "")


WRITERS = {
    "csv": lambda table, path: table.to_csv(path, index=False),
    "csv.gz": lambda table, path: path.write_bytes(gzip.compress(table.to_csv(index=False).encode())),
    "parquet": pd.DataFrame.to_parquet,
    "xlsx": lambda table, path: table.to_excel(path, index=False),
}


@pytest.mark.parametrize("suffix", WRITERS)
def test_tables_in_folders_are_compared_unless_the_script_reads_by_name(tmp_path: Path, suffix: str) -> None:
    table = pd.DataFrame({"dose": [1], "weight": [2]})
    for folder, columns in (("sample", ["dose", "weight"]), ("data", ["weight", "dose"])):
        (tmp_path / folder / "split").mkdir(parents=True)
        WRITERS[suffix](table[columns], tmp_path / folder / "split" / f"train.{suffix}")
    folders = (tmp_path / "data", tmp_path / "sample")
    assert find_code(NOTHING, *folders, has_features=True) == "ColumnOrderDiffers"
    assert find_code(DataUse(reads_names=True), *folders) == "ColumnOrderDiffers"
    assert find_code(DataUse(reads_names=True), *folders, has_features=True) == ""


def compare_fits(script: Callable[[Any], Any], own: Any, sample: Any) -> str:
    """``script`` gets the data, and returns its `keep`."""
    uses = []
    for data in (own, sample):
        made = MadeObjects()
        with made.watching():
            keep = script(data)
        keep = keep if isinstance(keep, list) else []
        KeptObjects(keep)
        uses.append(made.describe_data_use(keep))
    return find_code(uses[0], Path("no data"), Path("no sample"), uses[1])


ROWS = np.random.default_rng(0).lognormal(size=(30, 2))


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("kind", SCALERS)
def test_a_scaler_has_to_learn_the_same_as_on_the_sample(kind: str) -> None:
    def fit(rows: Any) -> Any:
        return getattr(preprocessing, kind)().fit_transform(rows.round(1), rows[:, 0])

    assert compare_fits(fit, ROWS, ROWS[:20] + 1) == "ScalerDiffers"
    assert compare_fits(lambda _: fit(ROWS), ROWS, ROWS[:20] + 1) == ""


def in_columns(rows: Any) -> Any:
    return make_pipeline(ColumnTransformer([("numbers", preprocessing.StandardScaler(), [0, 1])])).fit(rows)


def with_classifier() -> Any:
    identity = preprocessing.FunctionTransformer(lambda rows: rows)
    return make_pipeline(identity, preprocessing.StandardScaler(), LogisticRegression())


def in_batches(rows: Any) -> None:
    scaler = preprocessing.StandardScaler()
    for row in rows:
        scaler.partial_fit([row])


def first_of_two(rows: Any) -> None:
    scaler = preprocessing.MinMaxScaler()
    scaler.fit(rows)
    scaler.fit(ROWS)


@pytest.mark.parametrize(
    ("script", "code"),
    [
        (in_columns, "ScalerDiffers"),
        (in_batches, "ScalerDiffers"),
        (first_of_two, "ScalerDiffers"),
        (lambda rows: [preprocessing.StandardScaler().fit(rows)], ""),
        (lambda rows: [in_columns(rows)], ""),
        (lambda rows: {preprocessing.StandardScaler().fit(row[:, None]) for row in rows}, ""),
        (lambda rows: [{"dose": preprocessing.StandardScaler().fit(rows)}], ""),
        (lambda rows: [with_classifier().fit(rows, rows[:, 0] > 1)], ""),
        (lambda rows: model_selection.cross_val_score(with_classifier(), rows, rows[:, 0] > 1, cv=2), ""),
        (lambda rows: preprocessing.minmax_scale(rows, axis=1), ""),
        (preprocessing.minmax_scale, "ScalerDiffers"),
    ],
    ids=[
        "in a pipeline",
        "in batches",
        "used twice",
        "in keep",
        "in a pipeline in keep",
        "one for each row",
        "in a dict in keep",
        "before a classifier in keep",
        "in a cross-validation",
        "each row by itself",
        "by a function",
    ],
)
def test_scalers_are_found_wherever_they_are_fitted(script: Any, code: str) -> None:
    assert compare_fits(script, ROWS, ROWS[:20] * 1.1) == code


@pytest.mark.parametrize(
    ("own", "code"), [("cab", ""), ("ab", ""), ("abcd", ""), ("ac", "EncoderDiffers"), ("abd", "EncoderDiffers")]
)
@pytest.mark.parametrize(
    "script",
    [
        lambda labels: preprocessing.LabelEncoder().fit_transform(list(labels)),
        lambda labels: preprocessing.MultiLabelBinarizer().fit_transform([labels]),
        lambda labels: preprocessing.OrdinalEncoder().fit([[label] for label in labels]),
    ],
    ids=["LabelEncoder", "MultiLabelBinarizer", "OrdinalEncoder"],
)
def test_an_encoder_has_to_give_the_samples_values_their_numbers(script: Any, own: str, code: str) -> None:
    assert compare_fits(script, own, "abc") == code


def test_a_missing_value_of_one_column_shifts_the_next_of_a_one_hot_encoder() -> None:
    fit = preprocessing.OneHotEncoder
    assert compare_fits(lambda rows: fit().fit(rows), [["a", "x"]], [["a", "x"], ["b", "x"]]) == "EncoderDiffers"
    assert compare_fits(lambda rows: fit().fit(rows), [["a", "x"]], [["a", "x"], ["a", "y"]]) == ""


def test_a_scaler_with_another_number_of_columns_differs() -> None:
    assert compare_fits(preprocessing.minmax_scale, ROWS, ROWS[:, :1]) == "ScalerDiffers"


def test_the_steps_of_a_kept_pipeline_are_restored(tmp_path: Path) -> None:
    link: Any = SimpleNamespace(
        rank=0, ranks=1, task=ScriptTask("train"), gather=lambda it: [it], checkpoints=tmp_path / "all"
    )
    trained, restarted = with_classifier().fit(ROWS, ROWS[:, 0] > 1), with_classifier()
    KeptObjects([trained]).saver(LoopPosition(0, 0), link, tmp_path)()
    KeptObjects([restarted]).restore(tmp_path, link)
    assert restarted.predict_proba(ROWS).tolist() == trained.predict_proba(ROWS).tolist()


def test_the_encoders_inside_scikit_learn_do_not_count() -> None:
    def script(labels: Any) -> None:
        compute_class_weight("balanced", classes=np.unique(labels), y=labels)
        LogisticRegression().fit(labels[:, None], labels)
        metrics.f1_score(labels, labels, average="macro")

    assert compare_fits(script, np.array([0, 2, 2]), np.array([0, 1, 2])) == ""
