"""The option --servers is read, or refused with the place of the fault."""

import json

import pytest

from umbel.errors import CliError
from umbel_operator.cli.hub_servers_option import read
from umbel_operator.hub.manifests import pod
from umbel_operator.hub.manifests.common import JobIdentity
from umbel_operator.hub.settings import HubSettings, ServerSettings

from .exposed_jobs import job


def test_defaults() -> None:
    assert read("") == read("{}") == ServerSettings()


def test_all_settings() -> None:
    balancer = {"annotations": {"a/b": "c"}, "class": "some/class", "externalTrafficPolicy": "Local"}
    said = {"fixedUser": False, "podLabels": {"d": "e"}, "podAnnotations": {"f": ""}, "loadBalancer": balancer}
    assert read(json.dumps(said)) == ServerSettings(False, {"d": "e"}, {"f": ""}, {"a/b": "c"}, "some/class", "Local")


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("fixedUser: false", "invalid JSON"),
        ('{"fixedUsers": false}', "fixedUsers: unknown field; did you mean fixedUser"),
        ('{"fixedUser": "no"}', "fixedUser: 'no' is a string; write true or false"),
        ('{"loadBalancer": {"externalTrafficPolicy": "local"}}', "loadBalancer.externalTrafficPolicy: is 'local', not"),
        ('{"podLabels": {"a": "b c"}}', "podLabels"),
        ("[]", "--servers"),
    ],
)
def test_faults_are_named(text: str, words: str) -> None:
    with pytest.raises(CliError) as error:
        read(text)
    assert words in str(error.value)


def test_the_placement_reaches_the_pod() -> None:
    term = {"matchExpressions": [{"key": "zone", "operator": "Exists"}]}
    affinity = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}}
    said = {"nodeSelector": {"pool": "fl"}, "affinity": affinity, "priorityClassName": "high"}
    settings = HubSettings(servers=read(json.dumps({**said, "tolerations": [{"key": "fl", "operator": "Exists"}]})))
    made = pod.stateful_set(JobIdentity("digits", "default", "uid"), job(), settings, 1)["spec"]["template"]["spec"]
    assert {name: made[name] for name in said} == said
    assert [each["key"].rpartition("/")[2] for each in made["tolerations"]] == ["not-ready", "unreachable", "fl"]
