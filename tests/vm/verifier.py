# SPDX-License-Identifier: BSD-2-Clause
"""Passes the BPF objects to the verifier of a guest's kernel."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from pyxdp_gossip.cli.hardening import CAP_SYS_ADMIN, drop_capabilities
from pyxdp_gossip.linux.bpf.libbpf import OBJECT_DIR, BpfObject

OBJECTS = sorted(path.name.removesuffix(".bpf.o") for path in OBJECT_DIR.glob("*.bpf.o"))
PROGRAMS = {
    "redirect": ("xg_redirect", "xg_query", "xg_ingress"),
    "sessions": ("xg_sessions", "xg_read_sockets"),
    "observer": ("observe", "clear_hash"),
    "xsk_all": ("xg_to_socket",),
    "xsk_filter": ("xg_to_socket",),
    "xsk_udp": ("xg_to_socket",),
    "udp_header": ("xg_copy_header",),
    "assess": ("xg_resets", "xg_quic_clients"),
    "dispatcher_entry": ("xg_entry",),
    "link_entry": ("xg_redirect",),
    "sent_resets": ("xg_sent_reset", "xg_answered_by_reset"),
    "gossip_wakeup": ("xg_gossip_call",),
    "egress": ("xg_answers",),
}


def assert_accepted(name: str) -> None:
    """The programs are loaded without CAP_SYS_ADMIN, which libbpf needs to search the modules."""

    def load() -> None:
        drop_capabilities([CAP_SYS_ADMIN])
        with closing(BpfObject(name)) as loaded:
            for program in PROGRAMS[name]:
                assert loaded.program_fd(program) >= 0

    with ThreadPoolExecutor(1) as thread:
        thread.submit(load).result()
