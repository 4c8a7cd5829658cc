# SPDX-License-Identifier: BSD-2-Clause
"""Writes the configurations of real HTTP/3 servers for one host of a box."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.certificate import write_certificate
from tests import c_programs
from tools import udp_programs

PORT: Final = 443
NAME: Final = "popbox"  # The server name in the certificate.
BODY: Final = "x" * 200
KEEPALIVE_TIMEOUT: Final = "300s"
TYPES: Final = "type.googleapis.com/envoy.extensions"
ENVOY_OPTIONS: Final = ("--concurrency", "1", "--disable-hot-restart", "-l", "error")
MANAGER: Final = f"{TYPES}.filters.network.http_connection_manager"


def write_certificates(folder: Path) -> None:
    """Writes the certificate that all hosts share, and for HAProxy a copy that includes the key."""
    certificate, key = write_certificate(folder)
    (folder / "both.pem").write_text(certificate.read_text() + key.read_text())


def nginx(folder: Path, host: int) -> list[str]:
    """Configures nginx. It also serves HTTPS over TCP, which advertises HTTP/3 to browsers."""
    listens = "\n".join(
        f"    listen {vip}:{PORT} quic reuseport;\n    listen {vip}:{PORT} ssl;"
        for vip in (names.VIP4, f"[{names.VIP6}]")
    )
    places = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    temporary = "\n".join(f"  {place}_temp_path {folder}/{place};" for place in places)
    file, log = folder / "nginx3.conf", folder / "nginx3.log"
    file.write_text(f"""user root;
worker_processes 1;
daemon off;
pid {folder}/nginx3.pid;
error_log {log} warn;
events {{ worker_connections 4096; }}
http {{
  access_log off;
{temporary}
  keepalive_timeout {KEEPALIVE_TIMEOUT};
  keepalive_requests 1000000;
  server {{
{listens}
    ssl_certificate {folder.parent}/tls.pem;
    ssl_certificate_key {folder.parent}/tls.key;
    add_header x-host {host} always;
    add_header alt-svc 'h3=":{PORT}"' always;
    include {folder}/more*.conf;
    location / {{ return 200 "{BODY}"; }}
  }}
}}
""")
    words = ["-p", str(folder), "-c", str(file), "-e", str(log)]
    library = folder / "same_cookie.so"  # LD_PRELOAD would split the checkout's path at a space.
    library.unlink(missing_ok=True)
    library.symlink_to(_same_cookie())
    return [
        "env",
        f"LD_PRELOAD={library}",
        *udp_programs.debian_command("sbin/nginx"),
        *words,
    ]


def _same_cookie() -> Path:
    source = Path(__file__).with_name("same_cookie.c")
    return c_programs.made_once(
        c_programs.CACHE / "same_cookie.so",
        source.read_bytes(),
        lambda target: c_programs.link([source], target, "gcc", "-shared", "-fPIC"),
    )


def haproxy(folder: Path, host: int) -> list[str]:
    """Configures HAProxy, which opens a connected UDP socket for each connection."""
    file = folder / "haproxy3.cfg"
    binds = "\n".join(
        f"  bind quic{family}@{vip}:{PORT} ssl crt {folder.parent}/both.pem alpn h3"
        for family, vip in ((4, names.VIP4), (6, names.VIP6))
    )
    file.write_text(f"""global
  maxconn 4096
  nbthread 1
  limited-quic
defaults
  mode http
  timeout connect 5s
  timeout client {KEEPALIVE_TIMEOUT}
  timeout server {KEEPALIVE_TIMEOUT}
  timeout http-keep-alive {KEEPALIVE_TIMEOUT}
frontend vip
{binds}
  http-request return status 200 content-type text/plain string "{BODY}" hdr x-host {host}
""")
    more = [word for path in folder.glob("more*.cfg") for word in ("-f", str(path))]
    return [*udp_programs.debian_command("sbin/haproxy"), "-db", "-f", str(file), *more]


def caddy(folder: Path, host: int) -> list[str]:
    """Configures Caddy, whose connection ids are four bytes long."""
    file = folder / "Caddyfile3"
    file.write_text(f"""{{
  admin off
  auto_https off
  persist_config off
  servers {{
    protocols h1 h2 h3
  }}
}}
https://{NAME}:{PORT} {{
  tls {folder.parent}/tls.pem {folder.parent}/tls.key
  header x-host {host}
  respond "{BODY}"
}}
""")
    words = ["env", f"HOME={folder}", f"XDG_DATA_HOME={folder}", udp_programs.caddy()]
    return [*words, "run", "--config", str(file), "--adapter", "caddyfile"]


def envoy(folder: Path, host: int) -> list[str]:
    """Configures Envoy, which sends a stateless reset for a connection that it does not have.

    Its reset tokens use no key, so a client accepts such a reset from the Envoy of any host.
    """
    (folder / "envoy.yaml").write_text(envoy_configuration(folder, host))
    return [udp_programs.envoy(), "-c", str(folder / "envoy.yaml"), *ENVOY_OPTIONS]


def envoy_configuration(folder: Path, host: int) -> str:
    """Returns Envoy's configuration as YAML."""
    return f"""static_resources:
  listeners:
  - name: h3
    address: {{ socket_address: {{ protocol: UDP, address: {names.VIP4}, port_value: {PORT} }} }}
    udp_listener_config:
      downstream_socket_config: {{ prefer_gro: true }}
      quic_options: {{}}
    filter_chains:
    - transport_socket:
        name: envoy.transport_sockets.quic
        typed_config:
          "@type": {TYPES}.transport_sockets.quic.v3.QuicDownstreamTransport
          downstream_tls_context:
            common_tls_context:
              tls_certificates:
              - certificate_chain: {{ filename: {folder.parent}/tls.pem }}
                private_key: {{ filename: {folder.parent}/tls.key }}
      filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": {MANAGER}.v3.HttpConnectionManager
          codec_type: HTTP3
          stat_prefix: h3
          http3_protocol_options: {{}}
          route_config:
            virtual_hosts:
            - name: all
              domains: ["*"]
              routes:
              - match: {{ prefix: "/" }}
                direct_response: {{ status: 200, body: {{ inline_string: "{BODY}" }} }}
                response_headers_to_add:
                - header: {{ key: x-host, value: "{host}" }}
          http_filters:
          - name: envoy.filters.http.router
            typed_config:
              "@type": {TYPES}.filters.http.router.v3.Router
"""


SERVERS: Final[Mapping[str, Callable[[Path, int], list[str]]]] = {
    "nginx": nginx,
    "haproxy": haproxy,
    "caddy": caddy,
    "envoy": envoy,
}
"""Each function writes a host's configuration into its folder, and returns the server's command."""
