# SPDX-License-Identifier: BSD-2-Clause
"""Writes the content and the configuration of the real proxies on the hosts of a box."""

import hashlib
import random
import signal
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from pyxdp_gossip.popbox import names

ProxyKind = Literal["nginx", "haproxy", "none"]

GRACEFUL_STOP = {"nginx": signal.SIGQUIT, "haproxy": signal.SIGUSR1}

SMALL_BYTES = 200
LONG_BYTES = 640 * 1024
LONG_RATE_BYTES_S = 160 * 1024
"""The rate limit for the file `long`. At this rate a download takes four seconds, and so spans
several ECMP changes."""
CONNECTIONS_MAX = 8192
"""The connection limit of one proxy worker."""


@dataclass(frozen=True, slots=True)
class Content:
    """The digests of the two files, which are the same on every host."""

    small_sha256: str
    long_sha256: str


def write_content(folder: Path, seed: int) -> Content:
    """Writes the files `small` and `long`, whose bytes depend only on the seed."""
    folder.mkdir()
    source = random.Random(seed)
    small, long = source.randbytes(SMALL_BYTES), source.randbytes(LONG_BYTES)
    (folder / "small").write_bytes(small)
    (folder / "long").write_bytes(long)
    return Content(hashlib.sha256(small).hexdigest(), hashlib.sha256(long).hexdigest())


def _vip_endpoints() -> tuple[str, str]:
    return f"{names.VIP4}:{names.VIP_PORT}", f"[{names.VIP6}]:{names.VIP_PORT}"


def nginx_config(
    folder: Path, content: Path, host: int, behind_haproxy: bool, workers: int = 1, listen: str = ""
) -> str:
    """Returns an nginx configuration that writes nothing outside `folder`."""
    endpoints = [f"127.0.0.1:{names.BACKEND_PORT}"] if behind_haproxy else [*_vip_endpoints()]
    listens = "\n".join(f"    listen {endpoint} backlog=4096 {listen};" for endpoint in endpoints)
    temporary = "\n".join(
        f"  {kind}_temp_path {folder}/{kind};"
        for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    )
    return f"""user root;
worker_processes {workers};
worker_rlimit_nofile {2 * CONNECTIONS_MAX};
daemon off;
pid {folder}/nginx.pid;
error_log {folder}/nginx-error.log warn;
events {{ worker_connections {CONNECTIONS_MAX}; }}
http {{
  access_log off;
{temporary}
  sendfile on;
  keepalive_timeout 300s;
  keepalive_requests 1000000000;
  send_timeout 300s;
  add_header X-Host {host} always;
  server {{
{listens}
    root {content};
    location = /one-segment {{ alias {content}/small; sendfile off; }}
    location = /long {{ limit_rate {LONG_RATE_BYTES_S}; }}
  }}
}}
"""


def haproxy_config() -> str:
    binds = "\n".join(f"  bind {endpoint}" for endpoint in _vip_endpoints())
    return f"""global
  maxconn {CONNECTIONS_MAX}
  nbthread 1
defaults
  mode http
  timeout connect 5s
  timeout client 300s
  timeout server 300s
  timeout http-keep-alive 300s
frontend vip
{binds}
  default_backend local
backend local
  server nginx 127.0.0.1:{names.BACKEND_PORT}
"""


def proxy_commands(
    kind: ProxyKind, folder: Path, content: Path, host: int, workers: int = 1, listen: str = ""
) -> list[tuple[str, list[str], int]]:
    """Writes the proxy configuration files of one host.

    Returns:
        The name, command line and listening port of each proxy, in startup order.
    """
    if kind == "none":
        return []
    nginx = folder / "nginx.conf"
    nginx.write_text(nginx_config(folder, content, host, kind == "haproxy", workers, listen))
    argv = ["nginx", "-p", str(folder), "-c", str(nginx), "-e", f"{folder}/nginx-error.log"]
    port = names.BACKEND_PORT if kind == "haproxy" else names.VIP_PORT
    commands = [("nginx", argv, port)]
    if kind == "haproxy":
        haproxy = folder / "haproxy.cfg"
        haproxy.write_text(haproxy_config())
        commands.append(("haproxy", ["haproxy", "-db", "-f", str(haproxy)], names.VIP_PORT))
    return commands
