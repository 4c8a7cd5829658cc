# SPDX-License-Identifier: BSD-2-Clause
"""Tests `Config.lan()` and `Config.loopback()`, and that the gossip obeys their formulas."""

import re
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest

from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.key_file import Key
from pyxdp_gossip.config.timing import PRESETS, Timing
from pyxdp_gossip.errors import ConfigError
from pyxdp_gossip.event_records import EventKind
from pyxdp_gossip.gossip.events import MemberState
from pyxdp_gossip.gossip.wire.codec import TAG_BYTES, encode_message
from pyxdp_gossip.gossip.wire.header import HEADER, DatagramType, decode_header
from pyxdp_gossip.gossip.wire.messages import Nack
from pyxdp_gossip.session import Service
from tests.unit.gossip.scripted_pop import MS, ScriptedPop, event

Make = Callable[..., Config]
MAKERS: dict[str, Make] = {"lan": Config.lan, "loopback": Config.loopback}
SERVICE = Service(ip_address("198.51.100.1"), 443, "tcp")
SERVICE6 = Service(ip_address("2001:db8::1"), 53, "udp")
KEYS = (Key(7, bytes(range(32))), Key(1, bytes(range(1, 33))))
MINIMAL_ARGUMENTS: dict[str, Any] = {
    "host_id": 3,
    "interface": "eth0",
    "services": [SERVICE, SERVICE6],
    "group": "239.192.7.1:7946",
}

NACK_BYTES = HEADER.size + len(encode_message(Nack(((1, 1),)))) + TAG_BYTES

both = pytest.mark.parametrize("preset", ["lan", "loopback"])


# ---- the configuration ----


@both
def test_preset_call_equals_a_file_with_the_same_preset(preset: str, tmp_path: Path) -> None:
    made = MAKERS[preset](**MINIMAL_ARGUMENTS, insecure=True)
    rows = "".join(
        f'[[service]]\nvip = "{service.vip}"\nport = {service.port}\n'
        f'protocol = "{service.protocol}"\n'
        for service in (SERVICE, SERVICE6)
    )
    path = tmp_path / "pop.toml"
    path.write_text(
        '[host]\nid = 3\ninterface = "eth0"\n[gossip]\ngroup = "239.192.7.1:7946"\n'
        f'insecure = true\npreset = "{preset}"\n{rows}'
    )
    assert made == Config.load(path)
    assert made.gossip.timing == PRESETS[preset]


def test_keys_argument_replaces_the_key_file() -> None:
    config = Config.lan(**MINIMAL_ARGUMENTS, keys=KEYS)
    assert (config.gossip.keys, config.gossip.insecure, config.warnings) == (KEYS, False, ())
    with pytest.raises(ConfigError, match=r"keys=.* key_file= or insecure="):
        Config.lan(**MINIMAL_ARGUMENTS, keys=KEYS, insecure=True)
    with pytest.raises(ConfigError, match=r"keys=.* key_file= or insecure="):
        Config.lan(**MINIMAL_ARGUMENTS, keys=KEYS, key_file="gossip.key")
    with pytest.raises(ConfigError, match=r"^Config.lan\(\):1: expected `id base64"):
        Config.lan(**MINIMAL_ARGUMENTS, keys=[Key(1, b"short")])
    with pytest.raises(ConfigError, match="key id 7 "):
        Config.lan(**MINIMAL_ARGUMENTS, keys=[KEYS[0], Key(7, KEYS[1].secret)])


def test_preset_call_accepts_the_other_keys_and_tables_of_the_file() -> None:
    config = Config.loopback(
        **MINIMAL_ARGUMENTS,
        keys=KEYS,
        address="10.8.0.13",
        site=5,
        flush_interval_ms=3,
        tables={"dataplane": {"plane": "xdp"}, "table": {"sessions_v4": 1000}},
    )
    assert config.host.address == ip_address("10.8.0.13")
    assert (config.gossip.site, config.dataplane.plane) == (5, "xdp")
    assert config.table.sessions_v4 == 1000
    assert config.gossip.timing == PRESETS["loopback"].with_flush_interval(3)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"services": [SERVICE, replace(SERVICE, forward="observe")]}, "forward .entry 2."),
        ({"host_id": 70_000}, "id is 70000"),
        ({"address": "239.1.1.1"}, "address is .* unicast"),
        ({"group": "10.0.0.1:1"}, "expected a multicast address"),
        ({"groop": 1}, "unknown key `groop`"),
        ({"preset": "loopback"}, "preset="),
        ({"tables": {"datapane": {}}}, "unknown key `datapane` in the file"),
    ],
)
def test_invalid_argument_gives_one_line_that_names_the_call(
    changes: dict[str, object], message: str
) -> None:
    with pytest.raises(ConfigError, match=message) as caught:
        Config.lan(**MINIMAL_ARGUMENTS | {"insecure": True} | changes)
    assert str(caught.value).startswith("Config.lan(): ")


# ---- the formulas ----


def test_numbers_in_the_docstrings_match_the_presets() -> None:
    lan, loopback = PRESETS["lan"], PRESETS["loopback"]
    docstring = " ".join((Config.lan.__doc__ or "").split())
    for name, value in re.findall(r"`(\w+)` = [^:]*?([\d.]+)(?: Mbit/s)?:", docstring):
        documented = float(value)
        if name == "heartbeats_per_s":
            assert f"hosts * 1000 / {lan.heartbeat_ms}:" in docstring
        elif name == "join_bits_per_s":
            assert documented * 1_000_000 == lan.join_bits_per_s
        else:
            assert documented == getattr(lan, name)
    names = ("death_ms", "nack_give_up_ms", "join_bits_per_s", "heartbeats_per_s")
    assert [name for name in names if f"`{name}` = " not in docstring] == []
    docstring = " ".join((Config.loopback.__doc__ or "").split())
    assert f"`death_ms` = 300 * 4 + 50 * 4 = {loopback.death_ms}." in docstring
    assert f"`alone_ms` = {loopback.alone_ms}" in docstring


def ms_until(pop: ScriptedPop, happened: Callable[[], bool], limit: int) -> float:
    """Runs the POP until `happened` is true, and returns the time taken, in steps of 0.5 ms."""
    for halves in range(2 * limit):
        if happened():
            return halves / 2
        pop.run(0.5)
    raise AssertionError(f"not within {limit} ms")


@pytest.mark.parametrize(("flush_ms", "waited_ms"), [(1, 0), (100, 150)])
@both
def test_a_host_is_dead_exactly_death_ms_after_its_last_heartbeat(
    preset: str, flush_ms: int, waited_ms: int
) -> None:
    """If hosts do not read heartbeats at once, a heartbeat has waited for half of its interval."""
    pop = ScriptedPop(PRESETS[preset].with_flush_interval(flush_ms))
    first, second = pop.start_all(1, 2)
    pop.run(1000)
    received = first.core.counters.datagrams_in
    ms_until(pop, lambda: first.core.counters.datagrams_in > received, 310)
    second.runs = second.up = False
    second_is_dead = lambda: first.states(2)[-1] is MemberState.DEAD  # noqa: E731
    assert ms_until(pop, second_is_dead, 2000) == PRESETS[preset].death_ms - waited_ms
    assert first.core.counters.probes_wanted == PRESETS[preset].probe_attempts


@both
def test_lost_batch_is_given_up_after_nack_give_up_ms(preset: str) -> None:
    timing = PRESETS[preset].with_flush_interval(1)
    pop = ScriptedPop(timing)
    first, second = pop.start_all(1, 2)
    pop.loses = lambda source, _target, _data: source == first.address
    pop.happens(first, event(EventKind.OPEN, 1))
    pop.run(3)  # longer than a flush interval
    pop.loses = lambda _source, target, data: target == first.address and len(data) == NACK_BYTES
    pop.happens(first, event(EventKind.OPEN, 2))
    ms_until(pop, lambda: second.core.counters.batches_asked > 0, 110)
    given_up = lambda: second.core.counters.batches_given_up > 0  # noqa: E731
    assert ms_until(pop, given_up, 2000) == timing.nack_give_up_ms
    assert second.core.counters.batches_asked == timing.nack_tries


@both
def test_snapshot_rate_reaches_but_never_exceeds_join_bits_per_s(preset: str) -> None:
    timing = PRESETS[preset]
    pop = ScriptedPop(timing)
    first = pop.start(1)
    pop.run(1100)
    for start in range(0, 14_000, 1000):
        pop.happens(first, *(event(EventKind.OPEN, start + number) for number in range(1000)))
        pop.run(10)
    second = pop.start(2)
    bits: Counter[int] = Counter()
    for _ in range(2 * 300):
        pop.recorded.clear()
        pop.run(0.5)
        for data in pop.recorded:
            if decode_header(data).type is DatagramType.SNAPSHOT:
                bits[pop.now // (timing.shard_tick_ms * MS)] += 8 * len(data)
    assert second.owner(13_999) == 1
    limit = timing.join_bits_per_s * timing.shard_tick_ms // 1000
    full = sorted(bits)[1:-1]  # the first and last ticks may be partial
    assert len(full) > 2
    assert all(0.99 * limit < bits[tick] <= limit for tick in full)


@both
@pytest.mark.parametrize("count", [2, 6])
def test_idle_pop_delivers_heartbeats_per_s_to_each_host(preset: str, count: int) -> None:
    timing = PRESETS[preset]
    pop = ScriptedPop(timing)
    pop.start_all(*range(1, count + 1))
    pop.run(1000)
    pop.recorded.clear()
    pop.run(3000)
    beats = [data for data in pop.recorded if decode_header(data).type is DatagramType.LOG]
    assert len(beats) == timing.heartbeats_per_s(3 * count)


def test_timing_formulas_respond_to_their_settings_as_documented() -> None:
    base = Timing()
    assert base.repair_bits_per_s == 2 * base.join_bits_per_s == 1400 * 8 * 16 * 1000
    assert replace(base, heartbeat_ms=250).death_ms == base.death_ms - 150
    assert replace(base, probe_attempts=5).death_ms == base.death_ms + base.probe_interval_ms
    assert replace(base, nack_tries=11).nack_give_up_ms == base.nack_give_up_ms + 80
    assert replace(base, shard_burst=32).join_bits_per_s == 2 * base.join_bits_per_s
    assert replace(base, shard_tick_ms=4).join_bits_per_s == base.join_bits_per_s // 2
    assert replace(base, heartbeat_ms=600).heartbeats_per_s(30) == base.heartbeats_per_s(30) // 2
