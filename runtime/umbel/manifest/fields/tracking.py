"""The field ``spec.tracking``."""

from typing import Annotated

from pydantic import Field

from umbel.manifest.fields.scalars import DIRECTORY, WEB_URL, Part


class Tracking(Part):
    """The experiment trackers that get the released metrics, the settings and the final model."""

    mlflow: Annotated[str, Field(strict=True, max_length=512, pattern=WEB_URL)] | None = Field(
        default=None, description="URL of an MLflow tracking server."
    )
    experiment: Annotated[str, Field(strict=True, min_length=1, max_length=253)] | None = Field(
        default=None, description="Name of the experiment in MLflow. Default: the job's name."
    )
    tensorboard: Annotated[str, Field(strict=True, max_length=1024, pattern=DIRECTORY)] | None = Field(
        default=None, description="TensorBoard's log directory, as a path or any fsspec URI."
    )
