"""Hosts and ports as people write them."""

import pytest

from umbel.wire.address import AddressError, join, parse, split


@pytest.mark.parametrize(
    ("given", "host", "port"),
    [
        ("grpcs://127.0.0.1:0", "127.0.0.1", 0),
        ("grpcs://hub.example.org", "hub.example.org", 8443),
        ("grpcs://[::1]:9000", "::1", 9000),
        ("[2001:db8::7]", "2001:db8::7", 8443),
        ("localhost:1", "localhost", 1),
    ],
)
def test_an_address_is_taken_apart_and_put_together(given: str, host: str, port: int) -> None:
    assert parse(given, 8443) == (host, port)
    assert parse(join(host, port), 8443) == (host, port)


@pytest.mark.parametrize("given", ["grpcs://localhost:99999", "localhost:-1", "localhost:http", "[::1]:65536"])
def test_an_invalid_port_is_refused(given: str) -> None:
    with pytest.raises(AddressError, match="from 0 to 65535"):
        parse(given, 8443)


def test_an_address_without_its_brackets_says_what_to_write() -> None:
    with pytest.raises(AddressError, match=r"in brackets, as in \[::1\]:8443"):
        parse("grpcs://fe80::1:8443", 8443)


@pytest.mark.parametrize(
    ("given", "host", "port"),
    [("0.0.0.0:9090", "0.0.0.0", 9090), ("[::]:0", "::", 0), (":1", "", 1), (":::2", "::", 2)],
)
def test_a_place_to_listen_has_a_port(given: str, host: str, port: int) -> None:
    assert split(given) == (host, port)


@pytest.mark.parametrize("given", ["", "localhost", "localhost:", "localhost:http", "localhost:65536", "localhost:²"])
def test_a_place_to_listen_without_a_port_is_one_line(given: str) -> None:
    with pytest.raises(AddressError, match="use the form host:port"):
        split(given)
