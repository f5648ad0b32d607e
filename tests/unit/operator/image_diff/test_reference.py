"""Names of images, with the meanings that Docker's manual gives them."""

import pytest

from umbel_operator.image_diff.reference import DOCKER_HUB, ImageReference

DIGEST = "sha256:" + "a" * 64


@pytest.mark.parametrize(
    ("name", "whole"),
    [
        ("python", f"{DOCKER_HUB}/library/python:latest"),
        ("team/study:3", f"{DOCKER_HUB}/team/study:3"),
        ("localhost/study", "localhost/study:latest"),
        ("registry:5000/fl/study", "registry:5000/fl/study:latest"),
        (f"images.example.org/fl/study:3@{DIGEST}", f"images.example.org/fl/study@{DIGEST}"),
        (f"[::1]:5000/study@{DIGEST}", f"[::1]:5000/study@{DIGEST}"),
    ],
)
def test_names(name: str, whole: str) -> None:
    assert str(ImageReference.parse(name)) == whole


@pytest.mark.parametrize("name", ["", "a.org/../b", "a.org/b?c", "user@a.org/b", "a.org/b@sha256:ab", "a.org/b\n"])
def test_what_could_change_the_address_is_no_name(name: str) -> None:
    with pytest.raises(ValueError, match="not a valid image reference"):
        ImageReference.parse(name)
