# SPDX-License-Identifier: BSD-2-Clause
"""Tests which keys a table accepts, and how `session_key` finds a service's slot."""

import itertools
import pickle
import random
from unittest import mock

import numpy as np
import pytest

import pyxdp_gossip as xg
from pyxdp_gossip.forward import forwarder

pytestmark = pytest.mark.filterwarnings("error::RuntimeWarning")

SERVICES = ["198.51.100.1:443", "[2001:db8:100::1]:443"]
SESSIONS = {
    4: [f"203.0.113.{number}:5000 -> {SERVICES[0]}" for number in (1, 2, 3)],
    6: [f"[2001:db8::{number}]:5000 -> {SERVICES[1]}" for number in (1, 2, 3)],
}


@pytest.mark.parametrize(("family", "other"), [(4, 6), (6, 4)])
def test_burst_of_the_other_family_is_refused(family, other):
    table, keys = xg.SessionTable(family, sessions=99), xg.session_keys(SESSIONS[other], SERVICES)
    for call in (table.find_burst, lambda keys: table.put_burst(keys, 7)):
        with pytest.raises(ValueError, match=f"keys are IPv{other}, but the table is IPv{family}"):
            call(keys)
    assert not table
    assert not table.find_burst(xg.session_keys([], SERVICES))


def test_joined_ipv6_keys_in_an_ipv4_table_get_a_warning():
    keys = b"".join(xg.session_key(session, SERVICES) for session in SESSIONS[6])
    with pytest.warns(RuntimeWarning, match="look like IPv6"):
        xg.SessionTable(sessions=99).find_burst(keys)


@pytest.mark.parametrize("family", [4, 6])
@pytest.mark.parametrize(
    "keys",
    [bytes(48), random.Random(1).randbytes(48), np.arange(32, 38), np.zeros(6, [("Owner", "u8")])],
    ids=["zeros", "random", "integers", "records"],
)
def test_arbitrary_bytes_are_keys(family, keys):
    table = xg.SessionTable(family, sessions=99)
    table.put_burst(keys, 7)
    assert list(table.find_burst(keys)) == [7] * (6 if family == 4 else 2)


@pytest.mark.parametrize("kind", [object, [("key", object)], "U2"], ids=str)
def test_array_of_objects_or_texts_is_refused(kind):
    table = xg.SessionTable(sessions=99)
    for call in (table.find_burst, table.get, lambda keys: table.put_burst(keys, 7)):
        with pytest.raises(TypeError, match="objects or texts"):
            call(np.zeros(1, kind))


def test_pickled_keys_are_plain_bytes():
    keys = xg.session_keys(SESSIONS[6], SERVICES)
    assert pickle.loads(pickle.dumps(keys)) == keys
    assert b"pyxdp" not in pickle.dumps(keys)


def test_session_key_reads_the_same_services_once_and_notices_a_change():
    services = [f"198.51.100.1:{port}" for port in range(400, 500)]
    with mock.patch.object(forwarder, "services_of", wraps=forwarder.services_of) as read:
        keys = [xg.session_key(session, services) for session in SESSIONS[4]]
    assert read.call_count == 1
    assert keys[0] == xg.session_key(SESSIONS[4][0], {43: SERVICES[0]})
    services.reverse()
    changed = xg.session_key(SESSIONS[4][0], services)
    assert changed == xg.session_key(SESSIONS[4][0], {56: SERVICES[0]})


def test_numpy_integer_is_a_port():
    service = ("198.51.100.1", np.uint16(443))
    session = xg.Session.tcp(("203.0.113.1", np.int64(5000)), service)
    assert type(session.client_port) is int
    assert xg.session_key(session, service) == xg.session_key(SESSIONS[4][0], SERVICES)


PROTOCOLS = ["", "tcp ", "udp ", "UDP ", "udp  ", " ", "sctp ", "tcp udp "]
ENDPOINTS = [
    *SERVICES, "198.51.100.1:0", "198.51.100.1:0443", "198.51.100.1:65535", "198.51.100.1:65536",
    "198.51.100.1:443 ", "198.51.100.1:443\0", "198.51.100.1:443\0x", "198.51.100.1:443x",
    "198.51.100.1:", "198.51.100.1", "198.51.100.01:443", "198.51.100.256:443", "[::1]:443", "[",
    "[::ffff:198.51.100.1]:443", "[2001:db8:100::1%eth0]:443", "[198.51.100.1]:443", "\ud800", "",
]  # fmt: skip


def outcome(call, parse, text):
    try:
        return call(parse(text))
    except (KeyError, ValueError) as error:
        return repr(error)


def test_session_text_gives_the_key_or_error_of_the_parsed_session():
    def key_of(session):
        return xg.session_key(session, [*SERVICES, f"udp {SERVICES[0]}"])

    for parts in itertools.product(PROTOCOLS, ENDPOINTS, [" -> ", "->", " ->  ", " "], ENDPOINTS):
        text = "".join(parts)
        assert outcome(key_of, str, text) == outcome(key_of, xg.Session.parse, text), text


def test_service_text_gives_the_struct_or_error_of_the_parsed_service():
    pack = forwarder.pack_services
    for text in map("".join, itertools.product(PROTOCOLS, ENDPOINTS)):
        assert outcome(pack, str, text) == outcome(pack, xg.Service.parse, text), text


def test_missing_service_is_named():
    with pytest.raises(KeyError, match=r"udp \[2001:db8:100::1\]:443 is not among"):
        xg.session_key(f"udp {SESSIONS[6][0]}", SERVICES)
