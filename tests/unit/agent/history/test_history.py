# SPDX-License-Identifier: BSD-2-Clause
"""Tests the history: its bounded file, the detection of next-hop changes, and the timeline text."""

from __future__ import annotations

import errno
import os
import shutil
from datetime import datetime, timedelta
from ipaddress import ip_address
from itertools import product
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import click
import pytest

from pyxdp_gossip.agent.history import store
from pyxdp_gossip.agent.history.json_view import (
    CLOSE_REASON_NAMES,
    NAMES,
    RESET_CAUSE_NAMES,
    anomaly_dict,
)
from pyxdp_gossip.agent.history.rehash import RehashDetector
from pyxdp_gossip.agent.history.store import HistoryWriter, search, tai_ns
from pyxdp_gossip.agent.history.timeline import (
    CLOSE_REASON_TEXTS,
    RESET_CAUSE_TEXTS,
    format_timeline,
)
from pyxdp_gossip.agent.log.adapter import ErrorThrottle
from pyxdp_gossip.agent.sessions.history import HistoryRecorder
from pyxdp_gossip.cli.history import coverage_lines, format_time, parse_time
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.event_records import CloseReason, EventKind, EventRecord, ResetCause, reset_record
from pyxdp_gossip.gossip.wire import codec
from pyxdp_gossip.gossip.wire.messages import Anomaly, History
from pyxdp_gossip.session import Service
from pyxdp_gossip.units import NS_PER_S

VIP4, VIP6 = ip_address("198.51.100.1"), ip_address("2001:db8:100::1")
CLIENT4, CLIENT6 = ip_address("203.0.113.9"), ip_address("2001:db8:c::9")
UDP_SLOT = 3
SERVICES = {
    0: Service(VIP4, 443, "tcp"),
    2: Service(VIP6, 443, "tcp"),
    UDP_SLOT: Service(VIP4, 443, "udp"),
}
HERE, ELSEWHERE = 1, 2


def record(
    kind: EventKind = EventKind.STRAYED, client: Any = CLIENT4, port: int = 5000, **more: int
) -> bytes:
    slot = 0 if client.version == 4 else 2
    address = client.packed.ljust(16, b"\0")
    numbers = {"slot": slot, "host": ELSEWHERE, "seq": 0, "ack": 0, "at": tai_ns(), **more}
    made = EventRecord(
        kind, client.version, numbers["slot"], port, numbers["host"], numbers["seq"],
        numbers["ack"], address, numbers["at"],
    )  # fmt: skip
    return made.pack()


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "1.history"


# ---- the file ----


def test_search_returns_a_clients_events_and_the_global_events(path: Path) -> None:
    writer = HistoryWriter(path, SERVICES)
    change = store.event(EventKind.CHANGE, number=7)
    writer.append(record(port=1) + record(client=CLIENT6) + change + record(port=2))
    assert path.stat().st_mode & 0o777 == 0o600
    rows = [(event.kind, event.client_port) for event in search(path, CLIENT4).events]
    assert rows == [(EventKind.STRAYED, 1), (EventKind.CHANGE, 0), (EventKind.STRAYED, 2)]
    (_, only) = search(path, CLIENT4, port=2).events
    assert (only.vip, only.port, only.client) == (VIP4, 443, CLIENT4)
    (first, _) = search(path, CLIENT6).events
    assert (first.vip, first.client) == (VIP6, CLIENT6)
    assert len(search(path, None).events) == 4
    assert search(path, ip_address("203.0.113.10")).events == search(path, CLIENT4, port=3).events


def test_times_are_those_of_the_wall_clock(path: Path) -> None:
    now = tai_ns()
    HistoryWriter(path, SERVICES).append(record(at=now - 60 * NS_PER_S) + record(at=now))
    old, new = search(path, CLIENT4).events
    assert new.at_ms - old.at_ms == 60_000
    assert abs(new.at_ms - datetime.now().timestamp() * 1000) < 60_000
    assert search(path, CLIENT4, since_ms=old.at_ms + 1).events == [new]


def test_times_do_not_depend_on_a_delay_between_reading_two_clocks(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    HistoryWriter(path, SERVICES).append(record())
    events = search(path, CLIENT4).events
    monkeypatch.setattr(store, "tai_ns", lambda: tai_ns() - NS_PER_S // 100)
    assert search(path, CLIENT4).events == events


def test_history_is_bounded_and_reports_where_it_begins(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store, "FILE_BYTES", 2000)
    writer = HistoryWriter(path, SERVICES)
    begun = search(path, CLIENT4).begins_ms
    for port in range(1, 501):
        writer.append(record(port=port))
    assert sum(file.stat().st_size for file in path.parent.iterdir()) <= 2 * 2000
    found = search(path, CLIENT4)
    ports = [event.client_port for event in found.events]
    assert ports == list(range(ports[0], 501))
    assert len(ports) > 40
    assert found.begins_ms >= begun


def test_restart_appends_to_the_history_and_marks_the_gap(path: Path) -> None:
    first = HistoryWriter(path, SERVICES)
    first.append(record(port=1))
    first.close()
    with path.open("ab") as file:
        file.write(b"cut")  # a partial record, as after a power failure
    HistoryWriter(path, SERVICES).append(record(port=2))
    kinds = [event.kind for event in search(path, CLIENT4).events]
    assert kinds == [EventKind.STRAYED, EventKind.GAP, EventKind.STRAYED]


def test_records_keep_their_service_when_slots_change(path: Path) -> None:
    writer = HistoryWriter(path, SERVICES)
    writer.append(record(port=1))
    writer.change_services({0: Service(VIP4, 80, "tcp")})
    writer.append(record(port=2))
    assert [event.port for event in search(path, CLIENT4).events] == [443, 80]
    writer.close()
    # The new agent has different services in the slots.
    HistoryWriter(path, SERVICES).append(record(port=3))
    assert [event.port for event in search(path, CLIENT4).events] == [
        443,
        80,
        0,
        443,
    ]  # 0 is the gap.


@pytest.mark.parametrize("restarts", [False, True])
def test_changes_of_the_services_keep_all_events(path: Path, restarts: bool) -> None:
    """Services are added, moved to other slots, removed and added again."""
    writer, written = HistoryWriter(path, SERVICES), []
    begun = search(path, None).begins_ms
    for ports in ([80], [80, 81], [81, 80], [82], [83], [], [81, 83, 80]):
        services = {slot: Service(VIP4, port, "tcp") for slot, port in enumerate(ports)}
        if restarts:
            writer.close()
            writer = HistoryWriter(path, services)
        else:
            writer.change_services(services)
        writer.append(b"".join(record(slot=slot) for slot in services))
        written += ports
    found = search(path, CLIENT4)
    assert [event.port for event in found.events if event.kind != EventKind.GAP] == written
    assert found.begins_ms == begun
    assert [file.stat().st_mode & 0o777 for file in path.parent.iterdir()] == [0o600]


def test_removed_services_without_events_take_no_space(path: Path) -> None:
    writer, before = HistoryWriter(path, SERVICES), path.read_bytes()
    writer.change_services({9: Service(VIP4, 80, "tcp")})
    writer.change_services(SERVICES)
    assert path.read_bytes() == before


@pytest.mark.parametrize("limit", ["FILE_BYTES", "HEADER_BYTES_MAX"])
def test_history_stays_bounded_while_services_change(
    path: Path, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    monkeypatch.setattr(store, limit, 1000)
    writer = HistoryWriter(path, SERVICES)
    for port in range(1, 101):
        writer.change_services({0: Service(VIP4, port, "tcp")})
        writer.append(record())
        assert path.stat().st_size <= store.FILE_BYTES
        assert search(path, CLIENT4).events[-1].port == port
    assert 10 < len(search(path, CLIENT4).events) < 100


def test_records_keep_their_service_without_space_for_a_copy(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    writer = HistoryWriter(path, SERVICES)
    writer.append(record())
    monkeypatch.setattr(Path, "write_bytes", Mock(side_effect=OSError(errno.ENOSPC, "full")))
    writer.change_services({0: Service(VIP4, 80, "tcp")})
    writer.append(record())
    assert [event.port for event in search(path, CLIENT4).events] == [443, 80]
    assert not list(path.parent.glob("*.new"))


def test_search_is_not_disturbed_by_a_change_of_the_services(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    writer, records = HistoryWriter(path, SERVICES), store._records
    writer.append(record() * 1000)

    def change_and_read(*arguments: Any) -> Any:
        writer.change_services({0: Service(VIP4, 80, "tcp")})
        return records(*arguments)

    monkeypatch.setattr(store, "_records", change_and_read)
    assert [event.port for event in search(path, CLIENT4).events] == [443] * 1000


@pytest.mark.parametrize("content", [b"", b"no json\n", b"[]\n", b'{"begins_ms": 1}\n'])
def test_invalid_history_file_is_set_aside(path: Path, content: bytes) -> None:
    path.write_bytes(content)
    assert search(path, CLIENT4).events == []
    HistoryWriter(path, SERVICES).append(record())
    assert len(search(path, CLIENT4).events) == 1


def test_unwritable_history_path_raises_host_error(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(HostError, match=r"1\.history: Not a directory"):
        HistoryWriter(tmp_path / "file" / "1.history", SERVICES)


def test_history_resumes_after_its_folder_was_cleaned(tmp_path: Path) -> None:
    path = tmp_path / "run" / "1.history"
    writer = HistoryWriter(path, SERVICES)
    shutil.rmtree(path.parent)
    writer.append(record())
    assert len(search(path, CLIENT4).events) == 1


def test_history_resumes_after_a_start_on_a_full_file_system(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    HistoryWriter(path.with_suffix(".history.old"), SERVICES).append(record())
    ring = SimpleNamespace(read=lambda _: record())
    with monkeypatch.context() as full:
        full.setattr(store.os, "write", Mock(side_effect=OSError(errno.ENOSPC, "full")))
        recorder = HistoryRecorder(path, SERVICES, ring, ErrorThrottle(Mock()), Mock())
        recorder.write(0)
        recorder.change_services({0: Service(VIP4, 80, "tcp")})
    recorder.write(0)
    assert [event.port for event in search(path, CLIENT4).events] == [443, 80]


def test_agent_without_a_history_file_logs_once_and_continues(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    messages: list[str] = []
    log = SimpleNamespace(error=lambda _event, text: messages.append(text))
    ring = SimpleNamespace(read=lambda _: record())
    path = tmp_path / "file" / "1.history"
    recorder = HistoryRecorder(path, SERVICES, ring, ErrorThrottle(log), lambda event, now: None)
    for second in range(5):
        recorder.write(second * NS_PER_S)
    recorder.change_services(SERVICES)
    assert len(messages) == 1


def test_peers_query_unpacks_only_the_events_of_the_reply(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    records = iter([b"".join(record(EventKind.ENDED, port=port) for port in range(2000))])
    ring, notify = SimpleNamespace(read=lambda _: next(records, b"")), Mock()
    recorder = HistoryRecorder(path, SERVICES, ring, ErrorThrottle(Mock()), notify)
    monkeypatch.setattr(store, "_to_anomaly", convert := Mock(wraps=store._to_anomaly))
    recorder.on_query(Mock(question=Mock(client=CLIENT4, client_port=0, since_ms=0)), 0)
    recorder.close()
    ports = [event.client_port for event in notify.call_args.args[0].events]
    assert (ports, convert.call_count) == (list(range(2000 - 640, 2000)), 640)


# ---- next hops ----


def changes(*strayed: tuple[float, int]) -> list[tuple[float, int]]:
    """Returns the changes detected in (second, number of sessions that began to stray)."""
    detector, found = RehashDetector(), []
    rows = dict(strayed)
    for tenth in range(1, 600):
        now = tenth * NS_PER_S // 10
        detector.add(rows.get(tenth / 10, 0), now)
        if change := detector.poll(now):
            found.append((change[0] / NS_PER_S, change[1]))
    return found


def test_burst_of_strays_is_a_next_hop_change() -> None:
    assert changes((1, 2), (10, 300), (10.5, 40), (30, 3)) == [(10, 340), (30, 3)]


def test_late_strays_of_idle_clients_are_no_new_change() -> None:
    assert changes((1, 300), (3.5, 50), (6, 20), (8.5, 10), (11, 5)) == [(1, 300)]


def test_a_second_change_that_is_larger_is_seen_at_once() -> None:
    assert changes((1, 30), (3.5, 5), (6, 80)) == [(1, 30), (6, 80)]


# ---- the timeline ----


def timeline(**hosts: list[bytes]) -> str:
    """Returns the timeline text for the records of the hosts h1, h2 and so on."""
    found = []
    for name, records in hosts.items():
        rows = [store._to_anomaly(EventRecord.unpack(record), SERVICES, 0) for record in records]
        found.append(
            {"host": int(name[1:]), "begins": 0, "events": [anomaly_dict(row) for row in rows]}
        )
    return "\n".join(format_timeline({"hosts": found, "mute": []}, lambda at: f"{at:g}"))


def test_timeline_of_a_session_kept_by_forwarding() -> None:
    ended = record(EventKind.ENDED, at=9 * NS_PER_S, seq=CloseReason.BY_CLIENT, ack=7000)
    text = timeline(
        h1=[record(at=2 * NS_PER_S), record(EventKind.MOVED, at=5 * NS_PER_S, host=3), ended],
        h2=[store.event(EventKind.CHANGE, number=20, at=NS_PER_S)],
        h3=[store.event(EventKind.CHANGE, number=30, at=2 * NS_PER_S)],
    )
    assert text.splitlines() == [
        "203.0.113.9:5000 -> 198.51.100.1:443",
        "  1  the router's next hops changed: 50 sessions now arrive at the wrong host",
        "  2  host 2 began forwarding the client's packets to the owner, host 1",
        "  5  host 3 now forwards the client's packets",
        "  9  ended on host 1: the client closed it",
        "  The client closed it. Forwarding had kept the session alive for 7 s.",
    ]


def test_timeline_of_a_session_reset_by_the_proxy() -> None:
    text = timeline(h1=[record(EventKind.ENDED, seq=CloseReason.UNREAD, host=0xFFFF)])
    assert "unread data" in text.splitlines()[-1]


@pytest.mark.parametrize(
    "how", [CloseReason.CLIENT_RESET, CloseReason.DISOWNED, CloseReason.SILENT]
)
def test_a_client_is_not_blamed_for_the_reset_that_another_host_sent(how: CloseReason) -> None:
    reset = record(EventKind.RESET, at=7 * NS_PER_S)
    ended = record(EventKind.ENDED, at=9 * NS_PER_S, seq=how, ack=1)
    summary = timeline(h1=[ended], h2=[reset]).splitlines()[-1]
    assert summary.startswith("  Host 2 reset the client")
    assert "Host 1 still had" in summary
    of_another_day = record(EventKind.ENDED, at=900 * NS_PER_S, seq=how, ack=1)
    assert "Host 2" not in timeline(h1=[of_another_day], h2=[reset])


def test_timeline_does_not_guess_a_cause_that_was_not_recorded() -> None:
    gone = store.event(EventKind.HOST_DOWN, host=3, at=5 * NS_PER_S)
    reset = record(EventKind.RESET, at=7 * NS_PER_S)
    text = timeline(
        h1=[gone, reset], h2=[store.event(EventKind.HOST_DOWN, host=3, at=6 * NS_PER_S)]
    )
    assert text.count("host 3 went down") == 1
    assert "cause is unknown" in text.splitlines()[-1]
    assert "Host 3" in text.splitlines()[-1]


def reset_in_file(path: Path, reset: bytes) -> dict[str, Any]:
    """Returns the JSON keys about the cause, for a reset that is written to a file and read."""
    HistoryWriter(path, SERVICES).append(reset)
    (found,) = map(anomaly_dict, search(path, CLIENT4).events)
    assert found["event"] == "told"
    return {key: found[key] for key in found.keys() - {"at", "event", "client", "service"}}


@pytest.mark.parametrize(
    ("cause", "host", "keys"),
    [
        (ResetCause.OWNER_UNREACHABLE, 2, {"cause": "owner_unreachable", "owner": 2}),
        (ResetCause.OWNER_DOWN, 0, {"cause": "owner_down", "owner": 0}),
        (ResetCause.NO_REPLY, 3, {"cause": "no_reply", "queried": 3}),
        (ResetCause.NO_SOCKET, 0xFFFF, {"cause": "no_socket"}),
        (99, 2, {"cause": "99", "owner": 2}),
    ],
)
def test_reset_is_stored_with_its_cause_and_host(
    path: Path, cause: int, host: int, keys: dict[str, Any]
) -> None:
    miss = record(EventKind.MISS, seq=1000, ack=2000)
    assert reset_in_file(path, reset_record(miss, cause, host)) == keys


@pytest.mark.parametrize(("seq", "ack"), [(0, 0), (2, 77), (0x1234_5602, 0)])
def test_reset_of_an_earlier_release_has_no_cause(path: Path, seq: int, ack: int) -> None:
    """Its XDP program wrote zeros, and its agent wrote the numbers of the client's segment."""
    assert reset_in_file(path, record(EventKind.RESET, host=0, seq=seq, ack=ack)) == {}


@pytest.mark.parametrize("host", [7, 0xFFFF])
@pytest.mark.parametrize("cause", ResetCause, ids=lambda cause: cause.name)
def test_timeline_names_the_recorded_host_of_a_reset(cause: ResetCause, host: int) -> None:
    summary = timeline(h1=[reset_record(record(), cause, host)]).splitlines()[-1]
    has_host = cause not in (ResetCause.UNCLAIMED, ResetCause.NO_AGENT, ResetCause.NO_SOCKET)
    assert ("host 7" in summary) == (has_host and host == 7)
    assert "unknown" not in summary


def test_timeline_shows_the_number_of_a_later_releases_cause() -> None:
    assert "(99)" in timeline(h1=[reset_record(record(), 99, 2)]).splitlines()[-1]


def test_timeline_separates_udp_and_tcp_sessions() -> None:
    both = [record(), record(EventKind.RESET, slot=UDP_SLOT, at=7 * NS_PER_S)]
    text = timeline(h1=both)
    assert "203.0.113.9:5000 -> 198.51.100.1:443\n" in text
    assert "203.0.113.9:5000 -> udp 198.51.100.1:443\n" in text
    assert "host 1 passed the client's datagrams" in text


def test_timeline_of_a_live_session() -> None:
    assert "Host 2 last forwarded its packets to host 1" in timeline(h1=[record()]).splitlines()[-1]


def test_timeline_tolerates_events_of_a_later_release() -> None:
    events = [
        {"at": 1.0, "event": "77"},
        {"at": 1.0, "event": "77", "client": "203.0.113.9:1", "service": "198.51.100.1:443"},
        {"at": 2.0, "event": "ended", "how": "99", "client": "203.0.113.9:2", "service": "x"},
    ]
    lines = format_timeline(
        {"hosts": [{"host": 1, "begins": 0, "events": events}], "mute": []}, str
    )
    assert any("ended on host 1: 99" in line for line in lines)


def test_every_event_kind_and_close_reason_has_a_text() -> None:
    anomalies = {kind for kind in EventKind if EventKind.STRAYED <= kind <= EventKind.GAP}
    assert set(NAMES) == anomalies | {EventKind.HANDED_OFF}
    assert set(CLOSE_REASON_NAMES) == set(CloseReason)
    assert set(CLOSE_REASON_TEXTS) == set(CLOSE_REASON_NAMES.values())
    assert set(RESET_CAUSE_NAMES) == set(ResetCause)
    assert set(RESET_CAUSE_TEXTS) == set(RESET_CAUSE_NAMES.values())


# ---- the command ----


def test_since_means_the_most_recent_occurrence_of_a_time() -> None:
    now = datetime.now()
    for text in ("00:00", "14:00", "9:30", "23:59:59"):
        assert timedelta() <= now - parse_time(text) <= timedelta(days=1, seconds=60)
    assert parse_time("2026-05-17 14:00") == datetime(2026, 5, 17, 14)


@pytest.mark.parametrize(
    ("text", "seconds"), [("90s", 90), (" 30m ", 1800), ("024h", 86400), ("7d", 604800)]
)
def test_since_accepts_an_age(text: str, seconds: int) -> None:
    before, found, after = datetime.now(), parse_time(text), datetime.now()
    assert before <= found + timedelta(seconds=seconds) <= after


NO_TIMES = (
    "", "noon", "25:00", "14:99", "5x", "2026-13-01", "0001-01-01", "999999d", "9" * 30,
    "1400", "2pm",
)  # fmt: skip


@pytest.mark.parametrize("text", NO_TIMES)
def test_invalid_time_is_refused(text: str) -> None:
    with pytest.raises(click.BadParameter, match="not a valid time"):
        parse_time(text)


def test_coverage_lists_hosts_with_a_short_history_or_no_reply() -> None:
    found = {"hosts": [{"host": 1, "begins": 100.0}, {"host": 2, "begins": 300.0}], "mute": [3]}
    first, second, third = coverage_lines(found, 200.0)
    assert not first.endswith("--since")
    assert second.endswith("--since")
    assert third.startswith("host 3 did not reply")


@pytest.mark.parametrize("seconds", [1e18, 1e300, -1e18, float("inf")])
def test_time_out_of_range_does_not_break_the_timeline(seconds: float) -> None:
    assert format_time(seconds) == "9999-12-31 23:59:59.999"
    assert "host 1" in coverage_lines({"hosts": [{"host": 1, "begins": seconds}], "mute": []}, 0)[0]


# ---- damaged files ----


def query_as_peer(path: Path) -> list[Anomaly]:
    """Returns the events of the reply, after encoding it and formatting them."""
    ring, notify = SimpleNamespace(read=lambda _: b""), Mock()
    recorder = HistoryRecorder(path, SERVICES, ring, ErrorThrottle(Mock()), notify)
    recorder.on_query(Mock(question=Mock(client=CLIENT4, client_port=0, since_ms=0)), 0)
    recorder.close()
    found = notify.call_args.args[0]
    codec._encode_history(History(1, 0, 1, found.begins_ms, tuple(found.events)))
    format_timeline({"hosts": [{"host": 1, "events": map(anomaly_dict, found.events)}]}, str)
    return found.events


def test_peers_query_is_answered_whichever_byte_of_the_file_is_wrong(path: Path) -> None:
    writer = HistoryWriter(path, SERVICES)
    writer.append(record(host=0xFF00))
    writer.close()
    good = path.read_bytes()
    for at, wrong in product(range(len(good)), b"q-\xff"):
        path.with_suffix(".history.old").write_bytes(good[:at] + bytes([wrong]) + good[at + 1 :])
        path.unlink()
        query_as_peer(path)


@pytest.mark.parametrize("time", ["-1", "1e30", "1e999", pytest.param("[" * 99_999, id="nested")])
def test_damaged_older_file_costs_only_its_own_events(path: Path, time: str) -> None:
    HistoryWriter(path, SERVICES).append(record(port=1))
    path.with_suffix(".history.old").write_text(f'{{"begins_ms": {time}, "services": {{}}}}\n')
    assert query_as_peer(path)[0].client_port == 1


def test_search_reads_a_bounded_part_of_an_oversized_file(path: Path) -> None:
    HistoryWriter(path, SERVICES).append(record(port=1))
    os.truncate(path, 1 << 40)
    assert [event.client_port for event in search(path, CLIENT4, since_ms=1).events] == [1]
