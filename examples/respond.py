# SPDX-License-Identifier: BSD-2-Clause
"""Echoes the datagrams of one UDP port through AF_XDP, until Ctrl-C.

The host keeps all other traffic. The firewall does not guard this port.
"""

import argparse
import warnings

import pyxdp_gossip as xg


def respond(interface: str, port: int) -> None:
    with xg.UdpSocket.open(interface, port) as server:
        print("ready", flush=True)
        for burst in server.bursts():
            server.reply(burst, [datagram.payload for datagram in burst])


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("interface")
parser.add_argument("port", type=int)
arguments = parser.parse_args()
# The library only warns if the port is in use. Taking it could cut off a VPN, for example.
warnings.filterwarnings("error", ".*another socket has this port")
try:
    respond(arguments.interface, arguments.port)
except KeyboardInterrupt:
    pass
except RuntimeWarning:
    parser.error(f"the host uses UDP port {arguments.port}; choose another one")
except (xg.HostError, ValueError) as error:
    parser.error(str(error))
