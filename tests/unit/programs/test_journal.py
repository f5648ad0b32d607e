"""The journal returns a sum only for the question that it answered."""

from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pytest

from umbel.aggregation.fixed_point import Form
from umbel.core.questions.answering import Answer
from umbel.core.questions.packing import pack
from umbel.programs.at_server import ServerLink
from umbel.programs.journal import ProgramJournal


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    with closing(ProgramJournal(tmp_path)) as journal:
        journal.append("before", b"", b"0")
        journal.save(pack({"trees": 2}))
        for name in "abc":
            journal.append(name, b"x", name.encode() * 3)
    return tmp_path


def test_replay_begins_at_the_saved_state_and_ends_at_the_first_difference(folder: Path) -> None:
    with closing(ProgramJournal(folder)) as journal:
        assert journal.saved() == {"trees": 2}
        asked = [("a", b"x"), ("b", b"y"), ("c", b"x")]
        assert [journal.replay(*it) for it in asked] == [b"aaa", None, None]
        journal.append("b", b"y", b"new")
    with closing(ProgramJournal(folder)) as journal:
        assert [journal.replay(*it) for it in asked] == [b"aaa", b"new", None]


def test_a_torn_or_damaged_entry_is_never_replayed(folder: Path) -> None:
    whole = (folder / "journal").read_bytes()
    for at in range(2 * len(whole) // 3, len(whole)):
        for content in (whole[:at], whole[:at] + bytes([whole[at] ^ 128]) + whole[at + 1 :]):
            (folder / "journal").write_bytes(content)
            with closing(ProgramJournal(folder)) as journal:
                assert [journal.replay(name, b"x") for name in "abc"] == [b"aaa", b"bbb", None]


def test_the_server_hears_of_each_replayed_sum(tmp_path: Path) -> None:
    """Otherwise the work between all of them would count against one timeout. The server is a mock."""
    with closing(ProgramJournal(tmp_path)) as journal:
        journal.append("a", b"", Answer(Form.from_text("[]"), np.zeros(0, np.uint64)).to_bytes())
    server = Mock()
    keeper = ServerLink(server, tmp_path, tmp_path / "results")
    with closing(keeper._journal):
        keeper.ask("a", b"")
    server.send.assert_called_once_with({"is": "replayed"})
