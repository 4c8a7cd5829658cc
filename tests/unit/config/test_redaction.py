# SPDX-License-Identifier: BSD-2-Clause
"""Tests that no error message quotes the password or the token of a check's URL."""

from functools import partial

import pytest

import pyxdp_gossip as xg
from pyxdp_gossip.cli.doctor.anonymize import without_tokens
from pyxdp_gossip.config.announce import AnnounceConfig, validate_checks
from pyxdp_gossip.config.arguments import check_announce

SERVICE = {"vip": "198.51.100.1", "port": 80, "protocol": "tcp"}
INVALID = [
    "http://user:secret@127.0.0.1/health?token=secret",
    "user:secret@127.0.0.1/health",
    "http://user:secret/?#@ 'secret@127.0.0.1/",
    "http://proxy/?mail=a@b&token=secret",
    "htp:/127.0.0.1/?token=a \n secret",
    "http://proxy/#secret",
]


def error_of(call):
    with pytest.raises(xg.ConfigError) as raised:
        call()
    assert "secret" not in str(raised.value)
    return str(raised.value)


def load(**tables):
    return partial(xg.Config.from_dict, {"gossip": {"insecure": True}, **tables})


@pytest.mark.parametrize("url", INVALID)
def test_rejected_check_is_quoted_without_its_secrets(url):
    for call in (
        load(announce={"table": 9, "check": url}),
        load(announce={"table": 9, "check": [url]}),
        load(announce={"table": 9, "check": {"url": url}}),
        load(announce=[{"table": 9, "check": url}]),
        load(service=[SERVICE | {"check": url}]),
        load(service=[SERVICE | {"check": url}, 1]),
        partial(check_announce, AnnounceConfig(table=9, check=url)),
        partial(validate_checks, [xg.Service(**SERVICE, check=url)]),
    ):
        assert "check" in error_of(call)


def test_conflicting_checks_are_quoted_without_their_tokens():
    services = [SERVICE | {"check": f"http://127.0.0.1/{name}?secret"} for name in "ab"]
    assert '"http://127.0.0.1/b?..." conflicts' in error_of(load(service=services))


def test_support_bundle_omits_a_password_and_the_whole_query():
    assert without_tokens("'HTTP://u:secret@a/?x='secret'") == "'HTTP://...@a/?...'"
