# SPDX-License-Identifier: BSD-2-Clause
"""Sets up the clients and the nginx hosts for bench/host/overhead.py, and generates their load."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from bench.harness import programs
from bench.harness.world import World
from pyxdp_gossip.popbox.certificate import write_certificate
from pyxdp_gossip.popbox.processes import Process, is_listening
from tools import udp_programs

CLIENT: Final = "client"
PEER: Final = "peer"  # The namespace of a second host of the POP, which gets no clients.
DEVICE: Final = "eth0"  # The interface name on every host.
PORT, TLS_PORT, RESUMED_PORT = 80, 443, 444
# A command prefix that ignores the machine's OpenSSL configuration, which may select key exchange
# groups that cost milliseconds per handshake.
OPENSSL: Final = ("env", "OPENSSL_CONF=/dev/null")
LINK_MTU: Final = 1600
MIB: Final = 1 << 20
READY_TIMEOUT_S: Final = 30.0
IDLE_WINDOW_S: Final = 0.5
OVERRUN_MAX_S: Final = 15.0  # On a loaded machine, a client may overrun its duration by this much.
SMALL_BYTES, BULK_BYTES = 200, 8 * MIB
TOTALS: Final = re.compile(
    r"^requests: .*?(\d+) succeeded, (\d+) failed, (\d+) errored, (\d+) timeout$"
    r"(?:\n.*)*?\ntraffic: .*?\((\d+)\) total",
    re.MULTILINE,
)

# This Lua script makes wrk print its totals in the same format as h2load.
WRK_REPORT: Final = """
done = function(summary, latency, requests)
  local e = summary.errors
  io.write(string.format("requests: %d succeeded, %d failed, %d errored, %d timeout\\n",
    summary.requests - e.status, e.status, e.connect + e.read + e.write, e.timeout))
  io.write(string.format("traffic: (%d) total\\n", summary.bytes))
end
"""
# With this addition, wrk waits before each request. The agent announces sessions every 100 ms.
WRK_DELAY: Final = "delay = function() return 300 end"


@dataclass(frozen=True, slots=True)
class Load:
    """One kind of traffic.

    Attributes:
        path: the path of the requested file.
        options: additional options for wrk.
        in_gbit: whether the figure counts bytes instead of requests.
        streams: the number of HTTP/2 streams per connection, or 0 for HTTP/1.1.
        port: the server port. On 443 each connection does a full TLS handshake, and on 444 each
            connection resumes a TLS session.
        script: the name of wrk's Lua script.
        is_late: whether the client's last segments arrive after the proxy's socket is gone.
    """

    what: str
    path: str
    connections: int
    unit: str
    options: tuple[str, ...] = ()
    in_gbit: bool = False
    port: int = PORT
    streams: int = 0
    is_http3: bool = False
    script: str = "report.lua"
    is_late: bool = False

    @property
    def protocol(self) -> str:
        return "udp" if self.is_http3 else "tcp"

    def url(self, vip: str) -> str:
        scheme = "http" if self.port == PORT else "https"
        return f"{scheme}://{vip}:{self.port}/{self.path}"

    def command(self, vip: str, seconds: int, folder: Path) -> list[str]:
        """Returns the client's command line: wrk for HTTP/1.1, h2load for HTTP/2, curl for HTTP/3.

        wrk does not support HTTP/2, and neither wrk nor h2load supports HTTP/3.
        """
        if self.is_http3:
            urls = f"{self.url(vip)}?[1-{seconds * HTTP3_REQUESTS_PER_S}]"
            return [*udp_programs.debian_command("bin/curl"), *HTTP3, str(self.connections), urls]
        if self.is_late:
            return [*map(str, (programs.late_client(), vip, self.port, self.connections, seconds))]
        size = ("-t1", f"-c{self.connections}")
        if self.streams:
            return ["h2load", *size, f"-m{self.streams}", f"-D{seconds}", self.url(vip)]
        script = str(folder / self.script)
        return ["wrk", *size, f"-d{seconds}s", *self.options, "-s", script, self.url(vip)]


# The assumed HTTP/3 request rate. curl takes a request count instead of a duration, so it is given
# this rate times the duration.
HTTP3_REQUESTS_PER_S: Final = 1000
HTTP3_ANSWERED: Final = "3 200"
HTTP3: Final = (
    "--http3-only", "--insecure", "--no-progress-meter", "--output", "/dev/null",
    "--write-out", "%{http_version} %{response_code}\\n", "--parallel", "--parallel-max",
)  # fmt: skip

# The wrk options for one connection per request, which shows the cost of opening and closing a
# session.
CLOSE: Final = ("-H", "Connection: close")
LOADS: Final = (
    Load("requests", "small", 32, "requests/s"),
    Load("bulk", "bulk", 4, "Gbit/s", in_gbit=True),
    Load("connections", "small", 16, "connections/s", CLOSE),
)
ANNOUNCED: Final = Load(
    "announced connections", "small", 900, "connections/s", CLOSE, script="delay.lua"
)
LATE: Final = Load("connections with late packets", "small", 900, "connections/s", is_late=True)
ALL_LOADS: Final = (
    *LOADS,
    ANNOUNCED,
    Load("HTTPS connections", "small", 16, "connections/s", CLOSE, port=TLS_PORT),
    Load("resumed HTTPS connections", "small", 16, "connections/s", CLOSE, port=RESUMED_PORT),
    Load("HTTP/2 requests", "small", 4, "requests/s", port=TLS_PORT, streams=8),
    Load("HTTP/3 requests", "small", 32, "requests/s", port=TLS_PORT, is_http3=True),
)


@dataclass(frozen=True, slots=True)
class Host:
    """One host that runs nginx. The host and its load generator each have their own cgroup.

    Attributes:
        name: the short name of the host's namespace.
        number: the host's number, counted from 1.
    """

    name: str
    number: int
    cgroup: Path
    client_cgroup: Path

    @property
    def vip(self) -> str:
        """The address of nginx. On the first host, this equals the agent's default VIP."""
        return f"198.51.100.{self.number}"

    @property
    def client_device(self) -> str:
        """The client's end of the link to this host."""
        return f"{DEVICE}-{self.number}"


@dataclass(frozen=True, slots=True)
class Scene:
    """The test setup: the namespaces, the hosts, and the CPU to which all processes are pinned."""

    world: World
    cpu: int
    hosts: dict[str, Host]


def tcp_servers(vip: str) -> str:
    """Returns the `server` blocks of the nginx configuration for HTTP and HTTPS."""
    return f"""  server {{ listen {vip}:{PORT} backlog=1024; }}
  server {{ listen {vip}:{TLS_PORT} ssl http2 backlog=1024; ssl_session_tickets off; }}
  server {{ listen {vip}:{RESUMED_PORT} ssl backlog=1024; }}"""


def nginx_config(folder: Path, name: str, servers: str) -> str:
    """Returns a configuration with one worker that serves from memory and writes in `folder`."""
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    temporary = "\n".join(f"  {kind}_temp_path {folder}/{kind};" for kind in kinds)
    return f"""user root;
worker_processes 1;
daemon off;
pid {folder}/{name}.pid;
error_log {folder}/{name}-error.log warn;
events {{ worker_connections 1024; }}
http {{
  access_log off;
{temporary}
  sendfile on;
  open_file_cache max=8;
  keepalive_requests 1000000000;
  root {folder}/content;
  ssl_certificate {folder}/tls.pem;
  ssl_certificate_key {folder}/tls.key;
{servers}
}}
"""


def make_link(world: World, host: Host) -> None:
    """Connects the client and a host with a veth pair, and adds their addresses and routes."""
    network, outside = f"10.8.{host.number}", host.client_device
    world.ip(
        CLIENT,
        f"link add {outside} mtu {LINK_MTU} type veth "
        f"peer name {DEVICE} mtu {LINK_MTU} netns {world.namespace(host.name)}",
    )
    for short, device, address in (
        (CLIENT, outside, f"{network}.2"),
        (host.name, DEVICE, f"{network}.1"),
    ):
        world.ip(short, f"link set {device} up")
        world.ip(short, f"addr add {address}/24 dev {device}")
    world.ip(host.name, f"addr add {host.vip}/32 dev lo")
    world.ip(CLIENT, f"route add {host.vip}/32 via {network}.1")
    # Disable checksum offload, because a packet that gets tunnelled needs a complete checksum.
    world.exec(CLIENT, f"ethtool -K {outside} tx off")


def start_nginx(scene: Scene, host: Host) -> None:
    """Starts the system's nginx and a newer one for HTTP/3, and waits until both listen."""
    folder = scene.world.folder / host.name
    content = folder / "content"
    content.mkdir(parents=True)
    (content / "small").write_bytes(bytes(SMALL_BYTES))
    with (content / "bulk").open("wb") as file:
        file.truncate(BULK_BYTES)
    write_certificate(folder)
    own = run_nginx(scene, host, "nginx", ["nginx"], tcp_servers(host.vip))
    own.wait_until(lambda: is_listening(own.pid, PORT), "listening", READY_TIMEOUT_S)
    quic = f"  server {{ listen {host.vip}:{TLS_PORT} quic; }}"
    newer = run_nginx(scene, host, "nginx3", udp_programs.debian_command("sbin/nginx"), quic)
    show = f"ss -Hunl sport = :{TLS_PORT}"
    newer.wait_until(
        lambda: "UNCONN" in scene.world.exec(host.name, show), "listening", READY_TIMEOUT_S
    )


def run_nginx(scene: Scene, host: Host, name: str, program: list[str], servers: str) -> Process:
    """Starts one nginx process on a host."""
    folder = scene.world.folder / host.name
    config = folder / f"{name}.conf"
    config.write_text(nginx_config(folder, name, servers))
    argv = [*program, "-p", str(folder), "-c", str(config), "-e", f"{folder}/{name}-error.log"]
    words = [*OPENSSL, *argv]
    return scene.world.start(host.name, f"{name}-{host.name}", words, scene.cpu, host.cgroup)


@contextmanager
def scene_of(*names: str) -> Iterator[Scene]:
    """Creates hosts with the given names, each with nginx and a link to the client."""
    with World(CLIENT, PEER, *names) as world:
        hosts = {
            name: Host(name, number, world.cgroup / name, world.cgroup / f"{CLIENT}-{name}")
            for number, name in enumerate(names, 1)
        }
        scene = Scene(world, max(os.sched_getaffinity(0)), hosts)
        (world.folder / "report.lua").write_text(WRK_REPORT)
        (world.folder / "delay.lua").write_text(WRK_REPORT + WRK_DELAY)
        for host in hosts.values():
            host.cgroup.mkdir()
            host.client_cgroup.mkdir()
            make_link(world, host)
            start_nginx(scene, host)
        yield scene


@dataclass(frozen=True, slots=True)
class Figure:
    """The result of one load on one host.

    Attributes:
        cpu_us: the CPU time per request or per MiB, for client, nginx, programs and agent together.
    """

    cpu_us: float
    in_gbit: bool

    @property
    def rate(self) -> float:
        """The rate that one dedicated CPU would reach, in the load's unit."""
        return MIB * 8 / 1e3 / self.cpu_us if self.in_gbit else 1e6 / self.cpu_us


def cpu_us(*cgroups: Path) -> int:
    """Returns the CPU time used by the processes in the cgroups and their descendants."""
    total = 0
    for cgroup in cgroups:
        words = (cgroup / "cpu.stat").read_text().split()
        total += int(words[words.index("usage_usec") + 1])
    return total


def _idle_cpu_us(scene: Scene) -> dict[str, float]:
    """Returns the CPU time that each host uses without load, in microseconds per second."""
    before = {name: cpu_us(host.cgroup) for name, host in scene.hosts.items()}
    begin = time.monotonic()
    time.sleep(IDLE_WINDOW_S)
    passed = time.monotonic() - begin
    return {name: (cpu_us(scene.hosts[name].cgroup) - was) / passed for name, was in before.items()}


def run_load(scene: Scene, load: Load, seconds: int) -> dict[str, Figure]:
    """Runs a load on all hosts at once, and returns the figure for each host name.

    The speed of a virtual machine may change by half within a second. All hosts therefore run on
    one CPU at the same time, so that such changes affect them equally.

    An agent uses some CPU time per second even without load. A host that gets only a share of the
    CPU serves fewer requests per second, which would inflate that cost per request. So only the
    same share of the agent's idle CPU time is counted.
    """
    world, hosts = scene.world, scene.hosts
    idle = _idle_cpu_us(scene)
    before = {name: cpu_us(host.cgroup, host.client_cgroup) for name, host in hosts.items()}
    begin = time.monotonic()
    running = {}
    for name, host in hosts.items():
        argv = [*OPENSSL, *load.command(host.vip, seconds, world.folder)]
        running[name] = world.start(CLIENT, f"load-{name}", argv, scene.cpu, host.client_cgroup)
    requests = {name: _requests(process, load, seconds) for name, process in running.items()}
    passed = time.monotonic() - begin
    used = {
        name: cpu_us(host.cgroup, host.client_cgroup) - before[name] for name, host in hosts.items()
    }
    whole = sum(used.values())
    return {
        name: Figure(
            (used[name] - idle[name] * passed * (1 - used[name] / whole)) / requests[name],
            load.in_gbit,
        )
        for name in hosts
    }


def _requests(process: Process, load: Load, seconds: int) -> float:
    """Waits for a client, and returns its number of requests, or its MiB for a bulk load."""
    status = process.popen.wait(seconds + OVERRUN_MAX_S)
    log = process.log.read_text()  # The log also holds the output of this host's earlier loads.
    if load.is_http3:
        wanted = seconds * HTTP3_REQUESTS_PER_S
        responses = log.splitlines()[-wanted:]
        if status != 0 or responses != [HTTP3_ANSWERED] * wanted:
            raise RuntimeError(f"{load.what}: status {status}: {process.log_tail()}")
        return wanted
    found = TOTALS.findall(log)
    if status != 0 or not found:
        raise RuntimeError(f"{load.what}: status {status}: {process.log_tail()}")
    requests, *errors, size = map(int, found[-1])
    if any(errors) or requests == 0:
        raise RuntimeError(f"{load.what}: {sum(errors)} errors in {requests} requests")
    return size / MIB if load.in_gbit else requests
