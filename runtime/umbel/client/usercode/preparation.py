"""Prepares the user's process before it imports the user's code."""

from __future__ import annotations

from functools import partial
from pathlib import Path

from umbel.client import notices
from umbel.client.usercode import breakpoints
from umbel.client.usercode.requests import ClientSetup
from umbel.privacy import opacus

PRIVACY = "privacy"  # a kind of notice


def prepare(setup: ClientSetup) -> None:
    breakpoints.pass_over(setup)
    if not setup.answers_questions:
        opacus.protect(partial(notices.Notices(Path(setup.state)).tell, PRIVACY))
