# SPDX-License-Identifier: BSD-2-Clause
"""Adds and removes the routes of the announced VIPs in their kernel table."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.linux.netlink.table_routes import TableRoute, add_route, remove_route, routes_of


def sorted_routes(table: int) -> list[TableRoute]:
    """Returns this program's routes in the table, with the preferred (lowest) metric first."""
    return sorted(routes_of(table), key=lambda route: route.metric)


class Reconciled(NamedTuple):
    """The result of `reconcile`.

    Attributes:
        added: The routes that were missing, and are now in the table.
        conflict: Describes another program's route that prevents a wanted route, or is "".
    """

    added: set[TableRoute]
    conflict: str


def reconcile(
    table: int, wanted: Mapping[Address, int], existing: set[TableRoute] | None = None
) -> Reconciled:
    """Makes the table match the wanted routes.

    New routes are added before old ones are removed, so a VIP keeps a route while its metric
    changes.

    Args:
        wanted: Maps each VIP to its metric.
        existing: The routes in the table, if the caller has just read them.

    Raises:
        HostError: The kernel refused a request.
    """
    existing = set(routes_of(table)) if existing is None else existing
    routes = {TableRoute(vip, metric) for vip, metric in wanted.items()}
    added = {route for route in routes - existing if add_route(table, route)}
    for route in existing - routes:
        remove_route(table, route)
    if refused := routes - existing - added:
        vip = refused.pop().address
        return Reconciled(added, f"another program has a route to {vip} in table {table}")
    return Reconciled(added, "")


def withdraw_all(table: int) -> bool:
    """Removes all of this program's routes from a table.

    Returns:
        Whether the table had any such route.

    Raises:
        HostError: The kernel refused a request.
    """
    found = routes_of(table)
    for route in found:
        remove_route(table, route)
    return bool(found)
