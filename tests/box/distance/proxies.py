# SPDX-License-Identifier: BSD-2-Clause
"""Runs nginx or HAProxy with TLS on each host of a box, for HTTP/1.1, HTTP/2 and HTTP/3."""

from functools import partial

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.processes import is_listening
from tests.box.http3 import servers
from tests.box.http3.pop import start_servers

IDLE_S = 1
"""The proxies close a connection that has been idle for this long."""
BIG_BYTES = 8 << 20
ORIGIN_PORT = 8080
VIPS = names.VIP4, f"[{names.VIP6}]"
SERVICES = [
    {"vip": vip, "port": servers.PORT, "protocol": protocol}
    for vip in (names.VIP4, names.VIP6)
    for protocol in ("tcp", "udp")
]


def _locations(folder):
    big = folder / "big"
    big.write_bytes(bytes(BIG_BYTES))
    return f"""keepalive_timeout {IDLE_S}s; client_max_body_size 100k; lingering_time 1s;
        location = /big {{ alias {big}; }}
        location = /dropped {{ client_max_body_size 0; return 444; }}"""


def nginx(folder, host):
    (folder / "more.conf").write_text(f"http2 on; {_locations(folder)}")
    return servers.nginx(folder, host)


def haproxy(folder, host):
    pem = folder.parent / "both.pem"
    binds = "".join(
        f"  bind {vip}:{servers.PORT} ssl crt {pem} alpn h2,http/1.1\n"
        f"  bind quic{family}@{vip.strip('[]')}:{servers.PORT} ssl crt {pem} alpn h3\n"
        for family, vip in zip((4, 6), VIPS, strict=True)
    )
    argv = servers.haproxy(folder, host)
    (folder / "haproxy3.cfg").write_text(f"""global
  maxconn 4096
  nbthread 1
  limited-quic
defaults
  mode http
  timeout connect 30s
  timeout server 30s
  timeout client 30s
  timeout http-keep-alive {IDLE_S}s
frontend vip
{binds}  http-request reject if {{ path /dropped }}
  default_backend origin
backend origin
  server nginx 127.0.0.1:{ORIGIN_PORT}
""")
    return argv


def start_origin(box, host):
    folder = box.host_folder(host)
    (config := folder / "origin.conf").write_text(f"""user root; daemon off;
        pid {folder}/origin.pid; events {{ worker_connections 4096; }}
        http {{ access_log off; server {{ listen 127.0.0.1:{ORIGIN_PORT};
            {_locations(folder)} location / {{ return 200 "{servers.BODY}"; }} }} }}""")
    origin = box.start_on_host(host, "origin", ["nginx", "-c", str(config), "-e", "stderr"])
    origin.wait_until(partial(is_listening, origin.pid, ORIGIN_PORT), "its listener")


def start_proxies(box, proxy):
    for host in box.host_ids if proxy is haproxy else ():
        start_origin(box, host)
    for process in start_servers(box, proxy).values():
        process.wait_until(partial(is_listening, process.pid, servers.PORT), "its listener")
