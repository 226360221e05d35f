"""Formats a Service's frontends and load-balancing options for display. No I/O."""

from collections.abc import Collection, Iterator, Sequence

from cilia.cli.commands.output import Row
from cilia.client.service_names import with_port
from cilia.contracts.protocols import protocol_name
from cilia.contracts.services import Affinity, Algorithm, Balancing, Service, ServicePort, ServiceType

LOCAL_LABEL = "(this)"
"""Label for the local cluster in a list of clusters. No cluster name has parentheses."""
MAX_NAMED = 4


def describe_port(port: ServicePort) -> str:
    """Return a port as kubectl does: ``80:30080/TCP``."""
    return f"{port.port}{f':{port.node_port}' if port.node_port else ''}/{protocol_name(port.protocol)}"


def list_frontends(service: Service) -> Iterator[tuple[object, ...]]:
    """Yield each frontend with its kind, port name and target port. ``*`` means a node's
    address.
    """
    for port in service.ports:
        for kind, addresses, number in (
            ("ClusterIP", service.cluster_ips, port.port),
            ("LoadBalancer", service.balancer_ips, port.port),
            ("ExternalIP", service.external_ips, port.port),
            ("NodePort", ("*",), port.node_port),
            ("HostPort", ("*",), port.host_port),
        ):
            for address in addresses if number else ():
                frontend = f"{with_port(address, number)}/{protocol_name(port.protocol)}"
                remark = ", L2 pool" if address in service.announced_ips else ""
                remark += ", outside only" if service.is_outside_only(address, number) else ""
                yield frontend, kind + remark, port.name or "-", port.target or port.port


def describe_options(service: Service) -> Iterator[str]:
    """Yield a line for the algorithm, and for each option that differs from its default."""
    chosen = service.balancing
    is_public = service.type is not ServiceType.CLUSTER_IP or service.external_ips
    has_node_ports = any(each.node_port for each in service.ports)
    lines = (
        (service.pending, f"pending: {service.pending}"),
        (service.is_on_nodes, "LoadBalancer addresses: those of the nodes"),
        (True, f"algorithm: {chosen.algorithm}"),
        (chosen.algorithm is Algorithm.MAGLEV, f"Maglev table size: {chosen.maglev_size}"),
        (chosen.affinity_seconds, f"session affinity: {chosen.affinity_seconds} s"),
        (chosen.preference, f"traffic distribution: {chosen.preference}"),
        (chosen.internal_local, "internal traffic policy: Local"),
        (chosen.external_local, "external traffic policy: Local"),
        (is_public and not chosen.external_local, f"forwarding: {chosen.forwarding}"),
        (service.health_port, f"health check node port: {service.health_port}"),
        (
            chosen.source_ranges,
            f"sources {'denied' if chosen.denies_ranges else 'allowed'}: {', '.join(chosen.source_ranges)}",
        ),
        (
            chosen.source_ranges and has_node_ports and not service.guards_node_ports,
            "NodePorts: open to all sources",
        ),
        (not chosen.rejects, "without a backend: drop"),
        (chosen.is_global, f"global: uses backends from {', '.join(chosen.clusters) or 'every cluster'}"),
        (chosen.is_global and not chosen.is_shared, "not shared: other clusters don't get its backends"),
        (chosen.cluster_affinity is not Affinity.NONE, f"cluster affinity: {chosen.cluster_affinity}"),
    )
    yield from (line for is_chosen, line in lines if is_chosen)
    if check := chosen.check:
        what = (f"GET {check.path}" if check.path else "TCP") + (f" at port {check.port}" if check.port else "")
        yield f"health check: {what} every {check.interval_seconds:g} s, rise {check.rise}, fall {check.fall}"


def list_clusters(chosen: Balancing, clusters: Collection[str]) -> str:
    """List the clusters in which a global Service has backends. The local cluster's name is
    empty.
    """
    if not chosen.is_global:
        return "-"
    if len(clusters) > MAX_NAMED:
        return f"{len(clusters)} clusters"
    return ",".join(each or LOCAL_LABEL for each in sorted(clusters)) or "none"


def with_clusters(columns: Sequence[str], rows: Sequence[tuple[Row, str]]) -> tuple[Sequence[str], list[Row]]:
    """Return columns and rows of a table of backends, with their clusters if some are remote."""
    if not any(cluster for _, cluster in rows):
        return columns, [row for row, _ in rows]
    return (columns[0], "cluster", *columns[1:]), [(row[0], cluster or LOCAL_LABEL, *row[1:]) for row, cluster in rows]
