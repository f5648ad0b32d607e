"""The import paths of earlier releases, in programs and in stored state."""

from __future__ import annotations

import importlib
import importlib.util
import pickle

import pytest

from umbel import moved


def test_each_earlier_path_leads_to_a_module() -> None:
    assert [old for old, new in moved.MOVED.items() if importlib.util.find_spec(new) is None] == []


@pytest.mark.frameworks
def test_an_earlier_path_does_not_hide_the_folder_of_a_framework() -> None:
    earlier = importlib.import_module("umbel.client.adapters.sklearn")
    import umbel.frameworks.sklearn.adapter

    assert earlier is umbel.frameworks.sklearn.adapter


def test_the_operator_keeps_its_paths_too() -> None:
    earlier = importlib.import_module("umbel_operator.agent.record.log")
    assert earlier is importlib.import_module("umbel_operator.agent.audit.log")


def test_stored_state_that_names_an_earlier_module_opens() -> None:
    stored = b"cumbel.sdk.adapters.lasting.attributes\nObjectMark\n(I7\ntR."
    assert pickle.loads(stored).identity == 7  # noqa: S301
