"""Root writes an approval as the folder's owner. The system calls are replaced, since this suite runs without root."""

import os
from pathlib import Path

import pytest

from umbel_operator.agent.storage.approvals import as_owner


@pytest.mark.parametrize(("user", "name", "switches"), [(0, ".", True), (0, "missing", False), (1000, ".", False)])
def test_only_root_becomes_the_owner_of_an_existing_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, user: int, name: str, switches: bool
) -> None:
    calls: list[tuple[str, int]] = []
    owner, own_group = tmp_path.stat(), os.getegid()
    with monkeypatch.context() as patch:
        patch.setattr(os, "geteuid", lambda: user)
        patch.setattr(os, "seteuid", lambda number: calls.append(("user", number)))
        patch.setattr(os, "setegid", lambda number: calls.append(("group", number)))
        with as_owner(tmp_path / name):
            calls.append(("write", 0))
    before, after = [("group", owner.st_gid), ("user", owner.st_uid)], [("user", 0), ("group", own_group)]
    assert calls == ([*before, ("write", 0), *after] if switches else [("write", 0)])
