"""HTTPS_PROXY and NO_PROXY, as other programs read them."""

import pytest

from umbel.wire.proxies import ProxyError, excluded, proxy_for

PROXY = "http://proxy.example.org:3128"


@pytest.mark.parametrize("name", ["https_proxy", "HTTPS_PROXY", "http_proxy", "grpc_proxy"])
def test_every_usual_name(name: str) -> None:
    assert proxy_for("hub.example.org", 443, {name: PROXY}) == PROXY


def test_no_proxy_unless_one_is_named() -> None:
    assert proxy_for("hub.example.org", 443, {"HTTP_PROXY": "http://set-by-a-web-server", "https_proxy": ""}) is None


def test_the_lower_case_name_comes_first_and_a_scheme_may_be_left_out() -> None:
    assert proxy_for("hub", 443, {"https_proxy": "proxy:3128", "HTTPS_PROXY": "http://other"}) == "http://proxy:3128"


@pytest.mark.parametrize("host", ["127.0.0.1", "127.1.2.3", "::1", "[::1]", "localhost"])
def test_this_machine_is_never_asked_for_by_a_proxy(host: str) -> None:
    assert proxy_for(host, 443, {"HTTPS_PROXY": PROXY}) is None


@pytest.mark.parametrize("name", ["no_proxy", "NO_PROXY"])
def test_exceptions_in_both_spellings(name: str) -> None:
    assert proxy_for("10.96.0.1", 443, {"HTTPS_PROXY": PROXY, name: "10.96.0.0/12"}) is None
    assert proxy_for("203.0.113.9", 443, {"HTTPS_PROXY": PROXY, name: "10.96.0.0/12"}) == PROXY


@pytest.mark.parametrize(
    ("host", "listed", "found"),
    [
        ("hub.example.org", "example.org", True),
        ("hub.example.org", ".example.org", True),
        ("hub.example.org", "*.example.org", True),
        ("example.org", ".example.org", True),
        ("hub.example.org.", "a, Example.ORG ,b", True),
        ("badexample.org", "example.org", False),
        ("10.1.2.3", "10.1.2.3", True),
        ("10.1.2.3", "10.1.2", False),
        ("10.1.2.3", "10.1.0.0/16", True),
        ("10.2.2.3", "10.1.0.0/16", False),
        ("fd00::7", "fd00::/8", True),
        ("[fd00::7]", "[fd00::7]:443", True),
        ("fd00::7", "fd00::7", True),
        ("10.1.2.3", "fd00::/8", False),
        ("hub.example.org", "example.org:443", True),
        ("hub.example.org", "example.org:8443", False),
        ("anything", "*", True),
        ("anything", "", False),
        ("anything", ",", False),
    ],
)
def test_exceptions(host: str, listed: str, found: bool) -> None:
    assert excluded(host, 443, listed) is found


def test_another_kind_of_proxy_is_refused_with_its_variable() -> None:
    with pytest.raises(ProxyError, match=r"HTTPS_PROXY: Umbel does not support socks5 proxies; use the form http://"):
        proxy_for("hub", 443, {"HTTPS_PROXY": "socks5://proxy:1080"})
