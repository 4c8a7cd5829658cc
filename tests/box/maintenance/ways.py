# SPDX-License-Identifier: BSD-2-Clause
"""Serves a port of the VIP in each way that a proxy may use.

Run it on a host as `python -m tests.box.maintenance.ways`. All its ports die with the process.
"""

import ctypes
import os
import select
import socket
import struct
import subprocess
import threading
from contextlib import suppress

from pyxdp_gossip.popbox.names import VIP4

PORTS = {
    "listener on the VIP": 81,
    "wildcard listener": 82,
    "DNAT": 83,
    "REDIRECT": 84,
    "TPROXY without a rule": 85,
    "TPROXY with a rule": 86,
    "sk_lookup": 87,
    "container": 88,
}
HIDDEN = "TPROXY without a rule", "TPROXY with a rule", "sk_lookup"
"""Before their first client, these look like a dead port."""
TRANSLATED = {PORTS[way] for way in ("DNAT", "REDIRECT", "container")}
SHARED_PORT, CONTAINER = 8443, "172.17.0.2"
NAT = [
    f"tcp dport 83 dnat to {VIP4}:{SHARED_PORT}",
    f"tcp dport 84 redirect to :{SHARED_PORT}",
    f"tcp dport 88 dnat to {CONTAINER}:80",
]
STEER = f"""
nft add table ip steer
nft 'add chain ip steer pre {{ type filter hook prerouting priority mangle; }}'
nft add rule ip steer pre tcp dport 85 tproxy to :{SHARED_PORT}
nft add rule ip steer pre tcp dport 86 tproxy to :{SHARED_PORT} meta mark set 1
"""
POLICY_RULE = "ip rule add fwmark 1 lookup 100; ip route add local default dev lo table 100"
CLONE_NEWNET = 0x40000000
LIBC = ctypes.CDLL(None, use_errno=True)
SYS_BPF = {"x86_64": 321, "aarch64": 280}[os.uname().machine]
# These are from linux/bpf.h.
MAP_CREATE, MAP_UPDATE_ELEM, PROG_LOAD, LINK_CREATE = 0, 2, 5, 28
SOCKMAP, SK_LOOKUP_PROGRAM, SK_LOOKUP_HOOK = 15, 30, 36
MAP_LOOKUP_ELEM, SK_RELEASE, SK_ASSIGN, LOCAL_PORT_AT = 1, 86, 124, 60


def bpf(command, layout, *values):
    """Calls bpf(2). A value of bytes is passed by its address."""
    kept = [ctypes.create_string_buffer(v) if isinstance(v, bytes) else v for v in values]
    numbers = (v if isinstance(v, int) else ctypes.addressof(v) for v in kept)
    result = LIBC.syscall(SYS_BPF, command, struct.pack(layout, *numbers).ljust(128, b"\0"), 128)
    assert result >= 0, os.strerror(ctypes.get_errno())
    return result


def assign_by_sk_lookup(port, listener):
    sockets = bpf(MAP_CREATE, "IIII", SOCKMAP, 4, 8, 1)
    bpf(MAP_UPDATE_ELEM, "IQQ", sockets, bytes(4), struct.pack("Q", listener.fileno()))
    program = [
        (0xBF, 6, 1, 0, 0), (0x61, 2, 6, LOCAL_PORT_AT, 0), (0x55, 2, 0, 14, port),
        # listener = bpf_map_lookup_elem(sockets, &zero)
        (0x62, 10, 0, -4, 0), (0xBF, 2, 10, 0, 0), (0x07, 2, 0, 0, -4),
        (0x18, 1, 1, 0, sockets), (0, 0, 0, 0, 0), (0x85, 0, 0, 0, MAP_LOOKUP_ELEM),
        # if (listener) { bpf_sk_assign(ctx, listener, 0); bpf_sk_release(listener); }
        (0x15, 0, 0, 7, 0), (0xBF, 7, 0, 0, 0), (0xBF, 1, 6, 0, 0), (0xBF, 2, 7, 0, 0),
        (0xB7, 3, 0, 0, 0), (0x85, 0, 0, 0, SK_ASSIGN),
        (0xBF, 1, 7, 0, 0), (0x85, 0, 0, 0, SK_RELEASE),
        # return SK_PASS
        (0xB7, 0, 0, 0, 1), (0x95, 0, 0, 0, 0),
    ]  # fmt: skip
    code = b"".join(struct.pack("BBhi", op, to | by << 4, at, n) for op, to, by, at, n in program)
    loaded = bpf(
        PROG_LOAD, "IIQQ44xI", SK_LOOKUP_PROGRAM, len(program), code, b"GPL", SK_LOOKUP_HOOK
    )
    bpf(LINK_CREATE, "III", loaded, os.open("/proc/self/ns/net", os.O_RDONLY), SK_LOOKUP_HOOK)


def listen_in_a_container(listeners):
    """Moves the calling thread to a new network namespace, which its listener keeps alive."""
    assert LIBC.unshare(CLONE_NEWNET) == 0
    script = f"""
        ip link add eth0 up type veth peer name c0 netns {os.getpid()}
        nsenter -t {os.getpid()} -n sh -ec 'ip addr add 172.17.0.1/16 dev c0; ip link set c0 up
            ethtool -K c0 tx off; sysctl -qw net.ipv4.ip_forward=1'
        ip addr add {CONTAINER}/16 dev eth0; ip route add default via 172.17.0.1"""
    subprocess.run(["sh", "-ec", script], check=True)
    listeners.append(socket.create_server(("", 80)))


def main():
    shared = socket.create_server(("", SHARED_PORT))
    shared.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
    assign_by_sk_lookup(PORTS["sk_lookup"], shared)
    listeners = [shared, socket.create_server((VIP4, 81)), socket.create_server(("", 82))]
    (thread := threading.Thread(target=listen_in_a_container, args=[listeners])).start()
    thread.join()
    print("ready", flush=True)
    while True:
        for listener in select.select(listeners, [], [])[0]:
            with suppress(OSError), listener.accept()[0] as client:
                client.recv(4096)
                client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")


if __name__ == "__main__":
    main()
