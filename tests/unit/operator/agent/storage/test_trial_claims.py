"""Which volumes of trials are deleted. The API server is in memory; tests/e2e has a real one."""

import pytest
from unit.operator.agent.silo import site_file
from unit.operator.api_fake import Api

from umbel_operator.agent.storage.trial_models import ALONE_FOR, ALONE_OF, ModelClaims
from umbel_operator.api import names

CLAIM = "PersistentVolumeClaim"
UNRELATED = ["dataset", "other-job", "other-silo"]


@pytest.fixture
def cluster() -> Api:
    api = Api()
    labels = {names.MANAGED_BY: "umbel", ALONE_OF: site_file().silo, ALONE_FOR: "study"}
    api.put(CLAIM, "dataset", "clients")
    api.put(CLAIM, "other-job", "clients", labels=labels | {ALONE_FOR: "other"})
    api.put(CLAIM, "other-silo", "clients", labels=labels | {ALONE_OF: "other"})
    for name in ("trial-1", "trial-2", "trial-3"):
        api.put(CLAIM, name, "clients", labels=labels)
    return api


@pytest.mark.parametrize(("has_model", "kept"), [(True, ["trial-2", "trial-3"]), (False, ["trial-1", "trial-3"])])
async def test_a_trial_replaces_earlier_ones_only_if_it_has_a_model(
    cluster: Api, has_model: bool, kept: list[str]
) -> None:
    await ModelClaims(cluster, "clients", site_file(), "study").settle("trial-2", "image", has_model=has_model)
    assert cluster.names(CLAIM) == UNRELATED + kept


async def test_removing_a_jobs_trials_leaves_other_volumes(cluster: Api) -> None:
    claims = ModelClaims(cluster, "clients", site_file(), "study")
    assert await claims.remove()
    assert cluster.names(CLAIM) == UNRELATED
    assert not await claims.remove()
