"""The picture of a partition: an SVG that shows the rows of each part by label."""

from xml.etree import ElementTree

import numpy as np
import pytest

from umbel import partition
from umbel.partition import PartitionError

SVG = "{http://www.w3.org/2000/svg}"


def bars(text: str) -> list[tuple[str, list[float]]]:
    """Each bar's title and the heights of its pieces."""
    groups = ElementTree.fromstring(text).iter(f"{SVG}g")
    return [(g.findtext(f"{SVG}title"), [float(r.get("height")) for r in g.iter(f"{SVG}rect")]) for g in groups]


def texts(text: str) -> list[str]:
    return [element.text for element in ElementTree.fromstring(text).iter(f"{SVG}text")]


def test_the_heights_are_the_numbers_of_rows():
    labels = np.array(["cat"] * 30 + ["<dog>"] * 10)
    first, second = bars(partition.natural_key([0] * 20 + [1] * 20).svg(labels))
    assert first[0] == "part 0: 20 rows\ncat: 20"
    assert second[0] == "part 1: 20 rows\n<dog>: 10\ncat: 10"
    assert second[1] == pytest.approx([first[1][0] / 2] * 2, abs=0.02)


def test_labels_axis_and_title_are_named():
    found = texts(partition.iid(range(40), 2).svg(["cat"] * 30 + ["<dog>"] * 10))
    assert found == ["Rows by label in 2 parts", "<dog>", "cat", "0", "5", "10", "15", "20", "0", "1", "part"]


def test_only_the_first_hundred_parts_are_shown():
    drawn = partition.iid(range(3000), 1500).svg(np.arange(3000) % 47)
    assert len(bars(drawn)) == 100
    assert texts(drawn)[:2] == [
        "Rows by label in the first 100 of 1,500 parts",
        "47 labels, in order from below; the colours repeat",
    ]


def test_empty_parts_have_no_bar():
    split = partition.quantity_skew(range(3), 50, alpha=0.01, minimum=0)
    assert sum(len(pieces) for _, pieces in bars(split.svg([1, 1, 1]))) == np.count_nonzero(split.sizes)


def test_labels_that_cannot_be_drawn():
    split = partition.iid(range(300), 2)
    with pytest.raises(PartitionError, match="labels has 3 rows, but the partition has 300 rows"):
        split.svg([1, 2, 3])
    with pytest.raises(PartitionError, match=r"300 different values, and a picture can show 200; .*numpy\.digitize"):
        split.svg(np.arange(300))
