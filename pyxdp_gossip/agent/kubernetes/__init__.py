# SPDX-License-Identifier: BSD-2-Clause
"""Configures the agent from the Kubernetes API, and reports its state there.

The agent itself knows nothing about Kubernetes. A controller thread writes the same three files
that an operator would write: the configuration, the members file and the key file. It then reloads
the agent. The files are on the node, so an agent can restart while the API server is down.

* `models` declares the fields of API objects that are read.
* `mirror` keeps a local copy of some API objects.
* `desired` turns Services and EndpointSlices into services, members and backends. It does no I/O.
* `files` writes the three files.
* `secret` keeps the key in the Secret.
* `labels` defines the node label that gates the announcement of a node.
* `removal` decides whether a stopping agent leaves its node for good.
* `reports` writes the Lease, and the Events of skipped Services.
* `controller` is the thread in each agent's pod.
* `janitor` corrects the labels and Leases of agents that are not running.

Only this package imports lightkube, which comes with the extra `pyxdp-gossip[kubernetes]`.
"""

from importlib.util import find_spec

from pyxdp_gossip.errors import HostError

if find_spec("lightkube") is None:
    raise HostError(
        "Kubernetes needs lightkube: use the image, or install pyxdp-gossip[kubernetes]"
    )
