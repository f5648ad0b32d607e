"""``spec.prepare``: what the silos compute together before the training."""

from typing import Annotated

from pydantic import Field

from umbel.common.contracts.script_command import INSIDE
from umbel.manifest.fields.scalars import Flag, Integer, Part
from umbel.manifest.strategies import OBJECT

MAX_CANDIDATES = 10_000

Name = Annotated[str, Field(strict=True, min_length=1, max_length=100)]
Reference = Annotated[str, Field(strict=True, max_length=253, pattern=OBJECT)]


class Vocabulary(Part):
    """The choice of a vocabulary. Each line of a silo's UTF-8 text is an example, and spaces separate its words."""

    candidates: tuple[Name, ...] = Field(
        min_length=1, max_length=MAX_CANDIDATES, description="The words to choose from. No other word is counted."
    )
    size: Integer = Field(
        default=MAX_CANDIDATES,
        ge=1,
        le=MAX_CANDIDATES,
        description="At most so many are chosen: those in the most examples, and none in fewer than "
        "spec.privacy.minExamples.",
    )


class Prepare(Part):
    """The preparation of a training. Give `scaling`, `classCounts` or both, or else one of `vocabulary`, `program`,
    `analysis` and `fromModel`."""

    scaling: Flag = Field(
        default=False, description="The pooled mean and standard deviation of each of spec.data.features."
    )
    class_counts: Name | None = Field(
        default=None, description="Name of the column with the labels, to count each of spec.data.classes."
    )
    vocabulary: Vocabulary | None = Field(default=None, description="Chooses the most frequent words of a list.")
    file: Annotated[str, Field(strict=True, max_length=253, pattern=INSIDE)] | None = Field(
        default=None,
        description="The file with the training examples, for `scaling`, `classCounts` and `vocabulary`, if a dataset "
        "is a folder. Default: the dataset is that file.",
    )
    program: Reference | None = Field(default=None, description="A program of your own, as module:function.")
    client: Reference | None = Field(
        default=None, description="The object with the questions of `program`, as module:object."
    )
    analysis: Flag = Field(default=False, description="Run spec.analysis before the training, and not in its place.")
    from_model: Flag = Field(
        default=False,
        description="Ask nothing, and use the result that is stored with the model of spec.model.initial or "
        "spec.continueFrom.",
    )
