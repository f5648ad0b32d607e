"""A Slurm site with an ordinary user, who is not Slurm's own. Slurm shows such a user less, and allows less."""

import contextlib
from collections.abc import Iterator
from typing import Any

import pytest
from ordinary_user import OrdinaryUser, ordinary_user
from umbel_slurm.processes import PATH
from umbel_slurm.site import Site


class Center(Site):
    """Its daemons and `run` are root's. They share the user's mount namespace, in which jobs can read the checkout."""

    def __init__(self, name: str, user: OrdinaryUser, **how: Any) -> None:
        super().__init__(name, within=user.as_root, **how)
        self.user = user

    @property
    def agent_environment(self) -> dict[str, str]:
        return {**self.environment, "PATH": PATH}


@contextlib.contextmanager
def running_center(folders: pytest.TempPathFactory, name: str, **how: Any) -> Iterator[Center]:
    """Needs root. ``how``: further arguments of `Site`."""
    with ordinary_user(folders.mktemp("home")) as user:
        center = Center(name, user, **how)
        try:
            center.start()
            yield center
        finally:
            center.stop()
