# SPDX-License-Identifier: BSD-2-Clause
"""Reads the traces that clients have left in the agents of a box."""

import json

from pyxdp_gossip.popbox import names


def floods(box):
    """Counts packets, and so at least as many as there were connections that caused one."""
    counters = [box.agent_stats(host)["dataplane"] for host in box.host_ids]
    return sum(each["miss_flooded"] + each["misdirected_flooded"] for each in counters)


def history(box):
    """Returns the kinds of events about the clients, each with the way in which it ended."""
    addresses = map(names.client_address, box.client_ids)
    clients = [client for address in addresses for client in (address.ipv4, address.ipv6)]
    replies = [json.loads(box.command(1, "history", each, "--json").stdout) for each in clients]
    assert not any(reply["mute"] for reply in replies)
    events = (event for reply in replies for host in reply["hosts"] for event in host["events"])
    return {(event["event"], event.get("how")) for event in events if "client" in event}
