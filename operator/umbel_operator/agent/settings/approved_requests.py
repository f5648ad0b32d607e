"""The entries of `policy.approvedRequests`: approvals that are written in the site file."""

import re
from typing import Annotated

from pydantic import AfterValidator, Field

from umbel.manifest.errors import shown
from umbel.manifest.fields.scalars import Part
from umbel_operator.agent.settings.site_values import wrong

DIGEST = r"^[0-9a-f]{64}$"
JOB = r"^([a-z0-9][-a-z0-9]*/)?[a-z0-9][-.a-z0-9]*$"


def _check_digest(text: str) -> str:
    if not re.fullmatch(DIGEST, text):
        remedy = "copy the 64 hexadecimal digits that `umbel agent show JOB` prints for the request"
        raise wrong(f"{shown(text)} is not a valid request digest", remedy)
    return text


def _check_job(text: str) -> str:
    if not re.fullmatch(JOB, text):
        raise wrong(f"{shown(text)} is not a valid job name", "use the form NAMESPACE/JOB or JOB, without wildcards")
    return text


class ApprovedRequest(Part):
    """The approval of one version of one job."""

    # The patterns are in the schema too, so that Helm rejects a mistake before it replaces a working agent.
    job: Annotated[str, AfterValidator(_check_job)] = Field(
        strict=True, json_schema_extra={"pattern": JOB}, description="The job, as NAMESPACE/JOB or JOB."
    )
    digest: Annotated[str, AfterValidator(_check_digest)] = Field(
        strict=True,
        json_schema_extra={"pattern": DIGEST},
        description="The request's digest, which umbel agent show prints. It covers the job's uid, so a job that is "
        "created again needs a new entry.",
    )
