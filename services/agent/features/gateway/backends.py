"""Selects the backends to which a gateway's replica sends requests. No I/O."""

from collections.abc import Container
from socket import IPPROTO_TCP, IPPROTO_UDP

from cilia.envoy.gateway_link import Target
from services.agent.core.balancer.directory import ServiceView
from services.agent.core.balancer.eligibility import Place, eligible_backends


def select_targets(
    view: ServiceView, port: int, *, is_udp: bool, here: Place, families: Container[int]
) -> list[Target] | None:
    """Return the backends of a Service port in a stable order, or None if there is no such port.

    Traffic policies do not apply, because they concern the Service's own addresses.

    Args:
        families: The IP versions of the replica's addresses.
    """
    wanted = port, IPPROTO_UDP if is_udp else IPPROTO_TCP
    index = next((at for at, each in enumerate(view.service.ports) if (each.port, each.protocol) == wanted), None)
    if index is None:
        return None
    reachable = {
        (key.address.encode(), key.ports[index]): backend
        for key, backend in view.backends.items()
        if key.ports[index] and (6 if ":" in key.address else 4) in families
    }
    eligible = eligible_backends(reachable, here, view.service.balancing, is_local=False).items()
    with_ipv4 = {(each.cluster, each.pod) for (address, _), each in eligible if each.pod and b":" not in address}
    return sorted(
        Target(address.decode(), number, each.weight)
        for (address, number), each in eligible
        if b":" not in address or (each.cluster, each.pod) not in with_ipv4
    )
