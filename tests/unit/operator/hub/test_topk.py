"""With TopK, a change in the model can be one silo's own, so the author and the sites have to allow that."""

import pytest

import umbel
from umbel.manifest.errors import JobError
from umbel.manifest.fields.job import FederatedJob
from umbel.manifest.migration import DEFAULTS_OF_0_10, migrate
from umbel.manifest.resolve import resolve
from umbel_operator.hub.manifests.client import _privacy


def job(**privacy: bool) -> FederatedJob:
    return umbel.Job("client:app", silos=["a", "b", "c"], compression={"updates": "TopK"}, privacy=privacy).manifest


def test_real_silos_need_individual_release() -> None:
    unallowed = job()
    with pytest.raises(JobError, match="allowIndividualRelease: true"):
        resolve(unallowed)
    resolve(unallowed, simulated=True)
    assert _privacy(resolve(migrate(unallowed, DEFAULTS_OF_0_10))).min_cohort == 3


def test_sites_see_a_cohort_of_one() -> None:
    assert _privacy(resolve(job(allowIndividualRelease=True))).min_cohort == 1
