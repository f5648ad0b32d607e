"""`umbel silo invite --hub-url` at a hub that has an entrance."""

from unittest.mock import create_autospec

import pytest

from umbel.errors import CliError
from umbel_operator.cli import invitations
from umbel_operator.hub.join import address
from umbel_operator.kube import CONFIG_MAP, Kube

ENTRANCE = "wss://hub.example.org"


def hub_at(url: str) -> Kube:
    """A stub of a hub's API, which has only the ConfigMap that says where silos join."""
    told = {"data": {address.URL: url, address.TRUST_DOMAIN: "umbel.local", address.AUTHORITIES: "PEM"}}
    api = create_autospec(Kube, instance=True)
    api.get.side_effect = lambda kind, *_: told if kind == CONFIG_MAP else None
    return api


@pytest.mark.parametrize("url", ["https://hub.example.org", "https://Hub.example.org:443/"])
async def test_the_entrances_https_url_is_refused_before_anything_changes(url: str) -> None:
    api = hub_at(ENTRANCE)
    with pytest.raises(CliError, match=f"remove the option, or use {ENTRANCE}$"):
        await invitations.invite(api, "a", "umbel-system", url, 0.0)
    assert [name for name, _, _ in api.method_calls] == ["get"]


@pytest.mark.parametrize(
    ("published", "url"),
    [(ENTRANCE, ENTRANCE), (ENTRANCE, "https://hub.example.org:8444"), ("https://hub.example.org",) * 2],
)
async def test_other_urls_are_kept(published: str, url: str) -> None:
    assert (await invitations.invite(hub_at(published), "a", "umbel-system", url, 0.0)).url == url
