"""The memory that the two processes of a client share."""

import os

import pytest
from needs import linux_only

from umbel.client.channel import memory


@linux_only
@pytest.mark.parametrize("grows", [False, True])
def test_it_is_no_file_even_with_a_python_from_conda(monkeypatch: pytest.MonkeyPatch, grows: bool) -> None:
    monkeypatch.delattr(os, "memfd_create", raising=False)
    with open(memory.create("umbel-private", grows=grows), "rb") as shared:
        assert os.readlink(f"/proc/self/fd/{shared.fileno()}").startswith("/memfd:umbel-private")
        assert not os.get_inheritable(shared.fileno())
