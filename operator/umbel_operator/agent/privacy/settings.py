"""The site file's settings for privacy."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Literal

from pydantic import Field, ValidationError, ValidatorFunctionWrapHandler, WrapValidator, model_validator

from umbel.manifest.fields.scalars import Flag, Integer, Part, Real, SiloName
from umbel_operator.agent.settings.site_values import wrong

Fingerprint = Annotated[str, Field(strict=True, pattern=r"^sha256:[0-9a-f]{64}$")]


def _one_fault(value: object, check: ValidatorFunctionWrapHandler) -> object:
    try:
        return check(value)
    except ValidationError:
        remedy = "write Hub, or each silo's name with the whole line that its `umbel agent fingerprint` prints"
        raise wrong("is neither Hub nor fingerprints by the silos' names", remedy) from None


class PrivacyMinimum(Part):
    """The least that a job must declare in its spec.privacy."""

    min_cohort: Integer = Field(
        default=0, ge=0, le=1000, description="The least spec.privacy.minCohort that a job may have."
    )
    min_examples: Integer = Field(
        default=0, ge=0, description="The least spec.privacy.minExamples that a job may have."
    )
    secure_aggregation: Literal["Quorum", "Everyone"] | None = Field(
        default=None, description="The least spec.privacy.secureAggregation that a job may have. Default: none."
    )
    peers: Annotated[Literal["Hub"] | Mapping[SiloName, Fingerprint], WrapValidator(_one_fault)] | None = Field(
        default=None,
        description="The fingerprint of each other silo's agent by the silo's name, or Hub to trust the hub's CA for "
        "their keys. It goes with secureAggregation. Default: Hub.",
    )
    declared_loss: Flag = Field(
        default=False,
        description="Whether a job with DP-SGD needs a client from umbel.torch.federate_loss, whose loop Umbel runs.",
    )
    allow_old_encoding: Flag = Field(
        default=False,
        description="Whether a client takes part in secure aggregation with a server or silos of Umbel 0.2, whose "
        "encoding reveals more about metrics and answers than their sum.",
    )

    @model_validator(mode="after")
    def _together(self) -> PrivacyMinimum:
        if self.secure_aggregation is not None and self.peers is None:
            raise wrong("has secureAggregation and no peers", "pin the other silos' fingerprints, or write peers: Hub")
        if self.secure_aggregation is None and self.pins is not None:
            raise wrong("has peers, but lets jobs run without masks", "add secureAggregation: Quorum or Everyone")
        return self

    @property
    def pins(self) -> Mapping[str, str] | None:
        """None: the hub's CA vouches for the other silos' keys."""
        return self.peers if isinstance(self.peers, Mapping) else None


class Budget(Part):
    """The differential privacy that all jobs together have to keep."""

    unit: Literal["Example", "Person", "Member"] = Field(
        description="The unit that each job has to protect. A budget for Example also takes jobs for Person."
    )
    epsilon: Real = Field(ge=0.01, le=1000, description="The ε of all jobs together.")
    delta: Real = Field(ge=1e-15, le=0.1, description="The δ at which that ε holds.")

    def accepts(self, unit: str) -> bool:
        """Whether a job for this unit can be debited. What hides a person hides their rows, at a higher cost."""
        return unit == self.unit or (unit, self.unit) == ("Person", "Example")
