"""The option with which a chart checks that its image is not older than the chart's CRDs and roles."""

from importlib.metadata import version

import click

from umbel.common.contracts.releases import is_newer
from umbel.errors import CliError


def _check(context: click.Context, option: click.Parameter, chart: str) -> None:
    own = version("umbel-operator")
    if is_newer(chart, than=own):
        remedy = "set image.tag or image.digest to the chart's image"
        raise CliError(f"the chart has version {chart}, and this image has {own}; {remedy}")


CHART_VERSION = click.option(
    "--chart-version",
    default="",
    callback=_check,
    expose_value=False,
    help="Version of the chart. The command refuses to start if it is newer.",
)
