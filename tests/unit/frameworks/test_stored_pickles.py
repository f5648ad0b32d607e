"""A silo's stored state opens although the classes that it names have moved."""

import io
import zipfile

import pytest

from umbel.frameworks.inferred import stored_pickles


def test_a_plain_pickle() -> None:
    stored = b"cumbel.sdk.adapters.lasting.attributes\nObjectMark\n(I7\ntR."
    assert stored_pickles.load(io.BytesIO(stored)).identity == 7


@pytest.mark.frameworks
def test_a_file_of_torch() -> None:
    from umbel.frameworks.inferred import pickling
    from umbel.frameworks.inferred.lightning.epochs import Position

    today, before = b"umbel.frameworks.inferred.lightning.epochs", b"umbel.sdk.adapters.lasting.lightning_epochs"
    stored = io.BytesIO()
    with zipfile.ZipFile(io.BytesIO(pickling.to_bytes(Position(3)))) as source, zipfile.ZipFile(stored, "w") as target:
        for name in source.namelist():
            target.writestr(name, source.read(name).replace(today, before))
    assert before in stored.getvalue()
    assert pickling.from_bytes(stored.getvalue()) == Position(3)
