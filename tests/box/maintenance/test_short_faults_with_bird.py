# SPDX-License-Identifier: BSD-2-Clause
"""Removes what delivers the VIP for a second, in a POP whose routes BIRD announces."""

import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.namespaces import inside
from tests.box.maintenance.pop import ANNOUNCE, InitPop
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

ADDRESS = f"ip addr {{}} {names.VIP4}/32 dev lo"
LOCAL_ROUTE = f"ip route {{}} local {names.VIP4} dev lo"
POLICY_RULE = "ip rule {} fwmark 1 lookup 100"
NAT_RULE = f"nft add rule ip way pre ip daddr {names.VIP4} tcp dport 80 redirect to :8443"
RULESET = f"""nft add table ip way
nft 'add chain ip way pre {{ type nat hook prerouting priority dstnat; }}'; {NAT_RULE}"""
THINGS = {
    "ruleset": (RULESET, "nft flush ruleset"),
    "NAT rule": (NAT_RULE, "nft flush chain ip way pre"),
    "address": (ADDRESS.format("add"), ADDRESS.format("del")),
    "local route": (LOCAL_ROUTE.format("add"), LOCAL_ROUTE.format("del")),
    "policy rule": (POLICY_RULE.format("add"), POLICY_RULE.format("del")),
}
"""Maps each thing to the commands that add and remove it."""
REPEATS = 3  # Together they cover a poll of the NAT rules.


def withdrawals(box):
    return sum(box.agent(host).log.read_text().count("'withdrawn'") for host in box.host_ids)


@pytest.mark.parametrize("thing", THINGS)
def test_router_keeps_its_next_hops_unless_a_fault_lasts(make_box, thing):
    pop, (add, remove) = InitPop(box := make_box(hosts=3)), THINGS[thing]
    # Nobody gives way to a host behind TPROXY, so host 3 keeps its address in that case.
    hosts = box.host_ids[: 2 if thing == "policy rule" else 3]
    with ExitStack() as stack, ThreadPoolExecutor(len(hosts)) as pool:
        for host in hosts:
            box.shell(host, f"{THINGS['address'][1]}; ip route add local default dev lo table 100")
            box.shell(host, RULESET if thing == "NAT rule" else add)
            with inside(box.host_namespace(host)):
                stack.enter_context(socket.create_server(("", 8443)))
        pop.start_bgp()
        pop.start_agents(announce=ANNOUNCE | {"check": f"http://[{names.VIP6}]/health"})
        pop.bgp.wait_next_hops([1, 2, 3])
        for _ in range(REPEATS):
            faults = [pool.submit(box.shell, host, f"{remove}; sleep 1; {add}") for host in hosts]
            while not all(fault.done() for fault in faults):
                assert pop.bgp.next_hops(box.vip) == {1, 2, 3}
                time.sleep(0.05)
            for fault in faults:
                fault.result()
            for host in hosts:
                box.status(host)  # This makes the agent read the kernel.
        assert (withdrawals(box), pop.ready_files()) == (0, [1, 2, 3])
        box.shell(1, remove)
        pop.bgp.wait_next_hops([2, 3])
        wait_for(lambda: withdrawals(box) == 1, "the log line")
