"""A password in an address never appears in a message."""

from pathlib import Path

import pytest

from umbel.server import initial_model
from umbel.server.storage import model_uri
from umbel.server.storage.model_uri import ModelUriError


@pytest.mark.parametrize("scheme", ["nosuch", "abfs"])
def test_a_user_and_a_password_in_an_address_are_not_repeated(tmp_path: Path, scheme: str) -> None:
    (tmp_path / "model").write_bytes(b"")
    for act in (lambda uri: model_uri.export(tmp_path / "model", uri), initial_model.from_file):
        with pytest.raises(ModelUriError) as raised:
            act(f"{scheme}://user:canary@bucket/folder/key")
        assert "canary" not in str(raised.value)
        assert f"{scheme}://bucket/folder/key" in str(raised.value)


def test_an_at_sign_in_a_path_is_part_of_it(tmp_path: Path) -> None:
    with pytest.raises(ModelUriError, match="nosuch://bucket/a@b"):
        initial_model.from_file("nosuch://bucket/a@b")
