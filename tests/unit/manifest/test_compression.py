"""`compression.updates: Auto` depends on how a client connects."""

import pytest
from unit.manifest.manifests import resolved

NO_SCHEME = ""  # the silos' own clients


@pytest.mark.parametrize(
    ("transports", "scheme", "updates"),
    [
        (["grpc", "http"], "grpcs", "None"),
        (["grpc", "http"], "https", "Int8"),
        (["grpc", "http"], NO_SCHEME, "None"),
        (["http", "grpc"], NO_SCHEME, "Int8"),
        (["grpc"], "toy", "None"),
    ],
)
def test_auto_is_int8_over_http_only(transports: list[str], scheme: str, updates: str) -> None:
    job = resolved(spec__server={"transports": transports}, spec__compression={"updates": "Auto", "model": "BFloat16"})
    seen = job.over(scheme)
    assert (seen.spec.compression.updates, seen.spec.compression.model) == (updates, "BFloat16")
    assert seen.over("https") is seen, "only Auto depends on it"
