"""The common labels in the updates of a command, which has to look them up."""

from typing import Any
from unittest.mock import AsyncMock

import pytest

from umbel_operator import kube
from umbel_operator.kube.kubeconfig import Access


@pytest.mark.parametrize(
    ("kind", "body"),
    [(kube.SECRET, {"metadata": {"labels": {"team": "ai"}}}), (kube.FEDERATED_JOB, {}), (kube.SILO, {})],
)
async def test_a_patch_sets_the_current_labels_except_on_jobs_and_silos(
    monkeypatch: pytest.MonkeyPatch, kind: kube.Kind, body: dict[str, Any]
) -> None:
    api = kube.Kube(lambda: Access("http://127.0.0.1"))
    api.find_labels = AsyncMock(return_value={"team": "ai"})
    request = AsyncMock(return_value={})
    monkeypatch.setattr(api, "request", request)
    await api.patch(kind, "a", "default", {})
    assert request.call_args.kwargs["body"] == body
