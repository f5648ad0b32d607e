"""The command line of a client without a container."""

from pathlib import Path

from unit.operator.agent.silo import client, site_file

from umbel.cli.client import client_command
from umbel.client.eligibility.read import read_rules
from umbel_operator.agent.backends.local.client_command import arguments
from umbel_operator.agent.values.federatedclient import ServerAddress

SERVER = ServerAddress("grpcs://203.0.113.9:30443", "digits.default.umbel.internal")
SECTION = {"timeZone": "Europe/Berlin", "windows": [{"days": ["Sat"], "opens": "00:00", "closes": "24:00"}]}


def test_the_sites_rules_of_eligibility_reach_the_client() -> None:
    site = site_file(eligibility=SECTION)
    first, *words = arguments(client(), site, SERVER, Path("/x"), None, (), 15)
    known = {option for parameter in client_command.params for option in parameter.opts}
    given = dict(word.split("=", 1) for word in words)
    assert first == "client"
    assert given.keys() <= known
    assert read_rules(given["--eligibility"]) == site.eligibility


def test_without_rules_the_option_is_left_out() -> None:
    """The client may be of an earlier version, which does not know the option."""
    words = arguments(client(), site_file(), SERVER, Path("/x"), None, (), 15)
    assert not any("eligibility" in word for word in words)
