"""Network addresses are `host:port`, and anything else is refused."""

import pytest

from meshpacs.common.addresses import (
    is_loopback,
    is_wildcard,
    parse_address,
    plain_host,
    subscriber_network,
    write_address,
)
from meshpacs.common.errors import LocalFault


@pytest.mark.parametrize(
    ("text", "host", "port"),
    [
        ("192.0.2.7:7117", "192.0.2.7", 7117),
        ("[2001:db8::7]:1", "2001:db8::7", 1),
        ("clinic.example.org:65535", "clinic.example.org", 65_535),
    ],
)
def test_a_valid_address_is_read_and_written_unchanged(text: str, host: str, port: int) -> None:
    assert parse_address(text) == (host, port)
    assert write_address(host, port) == text


@pytest.mark.parametrize(
    ("text", "word"),
    [
        ("", "no port"),
        ("7117", "no port"),
        ("host:", "no port"),
        ("host:abc", "no port"),
        ("host:٣", "no port"),
        ("host:65536", "within"),
        ("host:0", "within"),
        (":7117", "no host"),
        ("a b:1", "no host"),
        ("http://x:1", "brackets"),
        ("x/y:1", "no host"),
        ("::1:7117", "brackets"),
        ("[host]:1", "no IPv6"),
        ("[::1:1", "brackets"),
    ],
)
def test_an_invalid_address_is_refused_with_a_reason(text: str, word: str) -> None:
    with pytest.raises(LocalFault, match=word):
        parse_address(text)


def test_ipv4_addresses_may_have_zeros_before_their_numbers() -> None:
    assert parse_address("192.168.010.000:104") == ("192.168.10.0", 104)
    assert plain_host("010.020.000.000/16") == "10.20.0.0/16"
    for other in ("ct01.example", "01.02.example", "2001:db8::0010", "*"):
        assert plain_host(other) == other


def test_port_zero_is_allowed_only_with_any_port() -> None:
    assert parse_address("[::]:0", any_port=True) == ("::", 0)


def test_loopback_and_wildcard_are_recognised_without_looking_up_names() -> None:
    assert is_loopback("127.9.9.9")
    assert is_loopback("::1")
    assert is_loopback("LocalHost")
    assert not is_loopback("192.0.2.1")
    assert not is_loopback("clinic.example.org")
    assert is_wildcard("0.0.0.0")
    assert is_wildcard("::")
    assert not is_wildcard("127.0.0.1")
    assert not is_wildcard("clinic.example.org")


@pytest.mark.parametrize(
    ("host", "counted_by"),
    [
        ("192.0.2.7", "192.0.2.7"),
        ("::ffff:192.0.2.7", "192.0.2.7"),
        ("2001:db8:0:7::1", "2001:db8:0:7::/64"),
        ("2001:db8:0:7:ffff::2%eth0", "2001:db8:0:7::/64"),
        ("unknown", "unknown"),
    ],
)
def test_an_ipv6_address_is_counted_by_its_network(host: str, counted_by: str) -> None:
    assert subscriber_network(host) == counted_by
