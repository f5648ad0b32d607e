"""The two kinds of `SharedNotes` about the proxy's password. A fault here never keeps a silo from connecting."""

import asyncio
import contextlib
from base64 import b64decode, b64encode
from pathlib import Path

from umbel.common.files import write_private
from umbel_operator import kube
from umbel_operator.kube.kubeconfig import AccessError

CALL_SECONDS = 3.0


class NoteFiles:
    """Notes in the folder `proxy` of the state directory."""

    def __init__(self, state_dir: Path) -> None:
        self._folder = state_dir / "proxy"

    async def read(self, name: str) -> str:
        try:
            return (self._folder / name).read_text("ascii", "replace")
        except OSError:
            return ""

    async def write(self, name: str, text: str) -> None:
        with contextlib.suppress(OSError):
            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_private(self._folder / name, text.encode())


class NoteSecret:
    """Notes in a Secret that the chart makes beside ``hub_secret``, which the outlet must not be able to change."""

    def __init__(self, silo: kube.Kube, namespace: str, hub_secret: str) -> None:
        self._silo = silo
        self._namespace = namespace
        self._secret = f"{hub_secret}-proxy"

    async def read(self, name: str) -> str:
        try:
            async with asyncio.timeout(CALL_SECONDS):
                secret = await self._silo.get(kube.SECRET, self._secret, self._namespace)
        except kube.ApiError, AccessError, TimeoutError:
            return ""
        data = (secret or {}).get("data") or {}
        return b64decode(data.get(name, "")).decode("ascii", "replace")

    async def write(self, name: str, text: str) -> None:
        change = {"data": {name: b64encode(text.encode()).decode() or None}}
        with contextlib.suppress(kube.ApiError, AccessError, TimeoutError):
            async with asyncio.timeout(CALL_SECONDS):
                await self._silo.patch(kube.SECRET, self._secret, self._namespace, change)
