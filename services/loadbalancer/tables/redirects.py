"""Matches the ports of a CiliumLocalRedirectPolicy to the Service that it redirects. No I/O."""

from collections.abc import Iterator

from msgspec.structs import replace

from cilia.contracts.protocols import protocol_name
from cilia.contracts.redirects import Redirect, RedirectPort, RedirectSpec
from cilia.contracts.services import Service


def resolve_redirect(spec: RedirectSpec, service: Service) -> Redirect:
    """Return a policy as the agents need it, with only the ports that its frontend has."""
    ports = spec.ports if spec.address else tuple(_service_ports(spec, service))
    return Redirect(spec.namespace, spec.name, spec.selector, ports, spec.skips_backends, spec.address)


def describe_unmatched(spec: RedirectSpec, service: Service | None) -> str:
    """Return why a part of a policy for a Service has no effect; empty if all of it has."""
    if service is None:
        return f"there is no Service {spec.row_name}"
    if not service.cluster_ips:
        return f"Service {spec.row_name} has no ClusterIP"
    matched = {(each.name, each.protocol) for each in _service_ports(spec, service)}
    for each in spec.ports:
        if (each.name, each.protocol) not in matched:
            port = f"{each.port or each.target}/{protocol_name(each.protocol).upper()}"
            return f"no port of Service {spec.row_name} matches the port {port}"
    return ""


def _service_ports(spec: RedirectSpec, service: Service) -> Iterator[RedirectPort]:
    for port in service.ports:
        usable = [each for each in spec.ports if each.protocol == port.protocol]
        if not spec.is_for_all_ports:
            yield from (each for each in usable if each.port == port.port)
            continue
        found = [each for each in usable if each.name == port.name]
        found += [each for each in usable if each.target == port.port]
        if len(usable) == 1 == sum(each.protocol == port.protocol for each in service.ports):
            found += usable
        if found:
            yield replace(found[0], port=port.port)
