"""The site file's settings for privacy."""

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
        remedy = "set it to Hub, or list each silo's name with the whole line that its `umbel agent fingerprint` prints"
        raise wrong("must be Hub or a mapping of silo names to fingerprints", remedy) from None


class PrivacyMinimum(Part):
    """The minimum that a job must declare in its spec.privacy."""

    min_cohort: Integer = Field(
        default=2,
        ge=0,
        le=1000,
        description="Minimum spec.privacy.minCohort that a job must have. TopK, and strategies that look at single "
        "updates, count as 1.",
    )
    min_examples: Integer = Field(
        default=11, ge=0, description="Minimum spec.privacy.minExamples that a job must have."
    )
    allow_rules_on_sum: Flag = Field(
        default=False,
        description="Allow analyses with rulesApplyTo: Sum. The silo then contributes even fewer rows than "
        "minExamples, and trusts the hub to apply the thresholds to the sum.",
    )
    allow_results_by_silo: Flag = Field(
        default=False,
        description="Allow jobs with spec.results.bySilo. Whoever can read their results then sees this silo's own "
        "metrics or estimates under its name, also under secure aggregation.",
    )
    min_silo_rows: Integer = Field(
        default=0, ge=0, description="Minimum spec.analysis.minSiloRows that an analysis must have."
    )
    secure_aggregation: Literal["Quorum", "Everyone"] | None = Field(
        default=None,
        description="Weakest spec.privacy.secureAggregation that a job may have. Default: none is required.",
    )
    peers: Annotated[Literal["Hub"] | Mapping[SiloName, Fingerprint], WrapValidator(_one_fault)] | None = Field(
        default=None,
        description="Whose keys secure aggregation trusts: the fingerprint of each other silo's agent, by silo "
        "name, or Hub to rely on the hub's CA. Requires secureAggregation. Default: Hub.",
    )
    declared_loss: Flag = Field(
        default=False,
        description="Require that a job with DP-SGD has a client from umbel.torch.federate_loss, where Umbel "
        "runs the training loop.",
    )

    @model_validator(mode="after")
    def _together(self) -> PrivacyMinimum:
        if self.secure_aggregation is not None and self.peers is None:
            raise wrong("sets secureAggregation without peers", "pin the other silos' fingerprints, or set peers: Hub")
        if self.secure_aggregation is None and self.pins is not None:
            raise wrong(
                "has peers, but allows jobs without secure aggregation", "add secureAggregation: Quorum or Everyone"
            )
        return self

    @property
    def pins(self) -> Mapping[str, str] | None:
        """None: the hub's CA vouches for the other silos' keys."""
        return self.peers if isinstance(self.peers, Mapping) else None


class DatasetBudget(Part):
    """The differential privacy budget that all jobs on a dataset share."""

    unit: Literal["Example", "Person", "Member"] = Field(
        description="The unit that each job must protect. A budget for Example also accepts jobs that protect a Person."
    )
    epsilon: Real = Field(ge=0.01, le=1000, description="The total ε that all jobs together may spend.")
    delta: Real = Field(ge=1e-15, le=0.1, description="The δ at which that ε holds.")

    def accepts(self, unit: str) -> bool:
        """Whether a job for this unit can be debited. A guarantee for persons also protects single rows, but costs more
        of the budget."""
        return unit == self.unit or (unit, self.unit) == ("Person", "Example")
