"""The join service's calls to the API server: they read invitations, register keys, request tokens and report
misuse."""

import time
from base64 import b64encode
from dataclasses import replace
from typing import Any

import yaml

from umbel_operator.api import joining, names
from umbel_operator.api.conditions import Condition, timestamp
from umbel_operator.api.parts import to_json
from umbel_operator.api.silo_status import SiloResourceStatus, read_silo_status
from umbel_operator.hub.ca.rotation import CA_SECRET
from umbel_operator.hub.join import decisions
from umbel_operator.hub.join.decisions import JoinGranted, JoinRefused
from umbel_operator.hub.observed import Object
from umbel_operator.kube import SECRET, SILO, ApiError, Kube, silo_access

MANAGER = "umbel-join"
JOINED = "Joined"
REUSED = "TokenReused"


class JoinApi:
    """The calls that the join service makes to the hub's API server. Every method can raise ApiError.

    Args:
        api_url: See ``JoinSettings``.
        api_authorities: See ``JoinSettings``.
    """

    def __init__(self, kube: Kube, api_url: str, api_authorities: str | None = None) -> None:
        self._kube = kube
        self._api_url = api_url
        self._api_authorities = api_authorities

    async def join(self, silo: str, token: str, key: str) -> JoinGranted | JoinRefused:
        """Uses an invitation. If two agents use one token at once, the first write wins, and the other agent is
        refused."""
        while True:
            secret = await self._secret(silo)
            answer = decisions.join(decisions.invitation(secret), token, key, time.time())
            if isinstance(answer, JoinRefused):
                if answer.reason == joining.TOKEN_USED:
                    await self._report_reuse(silo)
                return answer
            if answer.register and secret is not None and not await self._register(silo, secret, key):
                continue
            joined = Condition(JOINED, "True", "AgentRegistered", "its agent has registered its key")
            await self._write_condition(silo, joined, fresh=answer.register)
            return answer

    async def renew(self, silo: str, key: str, certificate: bytes, namespace: str) -> JoinGranted | JoinRefused:
        """Reads the Silo and its invitation, and decides whether the caller may renew its access.

        Args:
            certificate: The caller's certificate, as DER.
            namespace: The operator's namespace.
        """
        silo_object = await self._kube.get(SILO, silo)
        if silo_object is None:
            ca = await self._kube.get(SECRET, CA_SECRET, namespace)
            refused = decisions.not_restored(certificate, ca)
            if refused is not None:
                return refused
        return decisions.renew(silo_object, decisions.invitation(await self._secret(silo)), key)

    async def kubeconfig(self, silo: str, *, through_entrance: bool = False) -> str:
        """Returns a kubeconfig with a new token for the silo's account, which is valid for 24 hours. The entrance leads
        to the API server's address inside the hub, so a silo that uses it expects that address's certificate."""
        token = await silo_access.request_token(self._kube, names.silo_namespace(silo))
        reach = self._kube.access
        url, trusted = ("", None) if through_entrance else (self._api_url, self._api_authorities)
        authorities = reach.authorities if trusted is None else trusted
        config = silo_access.kubeconfig(silo, url or reach.server, authorities, token)
        return str(yaml.safe_dump(config, sort_keys=False))

    async def _secret(self, silo: str) -> Object | None:
        return await self._kube.get(SECRET, decisions.SECRET, names.silo_namespace(silo))

    async def _register(self, silo: str, secret: Object, key: str) -> bool:
        """Returns False if the Secret has been written or deleted since it was read."""
        body = {
            "metadata": {"resourceVersion": secret["metadata"]["resourceVersion"]},
            "data": {decisions.KEY: b64encode(key.encode()).decode()},
        }
        try:
            written = await self._kube.patch(SECRET, decisions.SECRET, names.silo_namespace(silo), body)
        except ApiError as error:
            if error.status == 409:
                return False
            raise
        return written is not None

    async def _write_condition(self, silo: str, condition: Condition, *, fresh: bool = False) -> None:
        """Adds a condition to the Silo's status, and preserves the conditions of other writers.

        Args:
            fresh: Whether a new invitation was used, which withdraws warnings about the previous invitation.
        """
        silo_object = await self._kube.get(SILO, silo)
        if silo_object is None:
            return
        before = read_silo_status(silo_object)
        kept = {type_: before.condition(type_) for type_ in (JOINED, REUSED) if before.condition(type_)}
        if fresh and REUSED in kept:
            kept[REUSED] = Condition(REUSED, "False", "InvitedAnew", "the silo has joined by another invitation since")
        updated = {**kept, condition.type: condition}
        if fresh:  # the new time of the transition tells the operator that the backups lack this key
            before = replace(before, conditions=tuple(entry for entry in before.conditions if entry.type != JOINED))
        merged = before.stamp(updated.values(), silo_object["metadata"].get("generation", 0), time.time())
        if all(entry in before.conditions for entry in merged):
            return
        status = to_json(SiloResourceStatus(conditions=merged))
        body = {"apiVersion": SILO.api_version, "kind": SILO.kind, "metadata": {"name": silo}}
        await self._kube.apply_status({**body, "status": status}, manager=MANAGER)

    async def _report_reuse(self, silo: str) -> None:
        message = "a token that another agent had used was used again: the bundle may be in the wrong hands"
        await self._write_condition(silo, Condition(REUSED, "True", "UsedTokenPresented", message))
        silo_object = await self._kube.get(SILO, silo)
        if silo_object is None:
            return
        now = time.time()
        event: dict[str, Any] = {
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {"name": f"{silo}.token-reused-{int(now)}", "namespace": "default"},
            "involvedObject": {
                "apiVersion": SILO.api_version,
                "kind": SILO.kind,
                "name": silo,
                "uid": silo_object["metadata"]["uid"],
            },
            "type": "Warning",
            "reason": "UsedTokenPresented",
            "message": message,
            "source": {"component": MANAGER},
            "firstTimestamp": timestamp(now),
            "lastTimestamp": timestamp(now),
            "count": 1,
        }
        try:
            await self._kube.create(event)
        except ApiError as error:
            if error.status != 409:  # reported already within this second
                raise
