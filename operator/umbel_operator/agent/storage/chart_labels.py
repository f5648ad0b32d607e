"""Finds the silo's `commonLabels` for a command that runs outside the chart's pods."""

from umbel_operator import kube
from umbel_operator.api import common_labels, names

CHART_OF = f"{names.PREFIX}/chart-of"  # an annotation of the chart's ConfigMap, with the silo's name
OF_CHARTS = "app.kubernetes.io/part-of=umbel,helm.sh/chart"


async def find_silo_labels(api: kube.Kube, namespace: str, silo: str) -> dict[str, str]:
    """Returns the labels that the silo's chart notes on its ConfigMap, or none if the caller may not list those.

    Raises:
        ApiError: For any other error of the API server.
    """
    try:
        config_maps = await api.list(kube.CONFIG_MAP, namespace, selector=OF_CHARTS, metadata_only=True)
    except kube.ApiError as error:
        if error.status not in (403, 404):
            raise
        return {}
    of_silo = (obj for obj in config_maps if (obj["metadata"].get("annotations") or {}).get(CHART_OF) == silo)
    return next(map(common_labels.from_annotation, of_silo), {})
