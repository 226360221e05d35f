"""Presents Services and conditions to the clients that list and watch them. No I/O."""

from typing import Any

from cilia.contracts.announcements import Condition
from cilia.contracts.protocols import protocol_name
from cilia.contracts.redirects import ROW_SUFFIX
from cilia.contracts.services import Service
from cilia.contracts.watches import (
    WATCH_OBJECT_CONDITIONS,
    WATCH_SERVICES,
    ObjectConditionsItem,
    PortItem,
    ServiceItem,
    StatusCondition,
)
from cilia.store.replica.watches.view import View
from services.loadbalancer.informer import Informer


def make_views(informer: Informer) -> tuple[View[Any, Any, Any], ...]:
    """Return the views of Services and of the other objects' conditions."""
    return (
        View(WATCH_SERVICES, informer.publishers[0], _describe_service),
        View(WATCH_OBJECT_CONDITIONS, informer.conditions, _describe_conditions),
    )


def _describe_service(key: str, row: Service) -> ServiceItem | None:
    if key.endswith(ROW_SUFFIX):
        return None
    namespace, _, name = key.partition("/")
    ports = tuple(
        PortItem(each.name, protocol_name(each.protocol).upper(), each.port, each.target or each.port, each.node_port)
        for each in row.ports
    )
    states = {"pending": bool(row.pending), "no backends": not row.has_backends}
    addresses = row.cluster_ips, row.external_ips, row.balancer_ips
    return ServiceItem(
        key, namespace, name, row.type, ports, *addresses, tuple(filter(states.get, states)), row.pending
    )


def _describe_conditions(key: str, row: tuple[Condition, ...]) -> ObjectConditionsItem:
    kind, namespace, name = key.split("/", 2)
    conditions = (StatusCondition(each.type, each.status, each.reason, each.message, each.is_problem) for each in row)
    return ObjectConditionsItem(key, kind, namespace, name, tuple(conditions))
