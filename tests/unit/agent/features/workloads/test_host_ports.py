"""Tests programming pods' host ports into the Service maps."""

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from cilia.contracts.agent import HostPort
from services.agent.base.address import ip_text, ip_to_int, unpack_ip
from services.agent.core.balancer.directory import ServiceDirectory
from services.agent.core.balancer.frontends import routes_of
from services.agent.features.workloads.subsystem import HostPorts, host_port_service
from tests.fakes.clock import in_fake_time
from tests.unit.agent.core.endpoint.node import NODE, Node
from tests.unit.agent.features.workloads.node import Kubelet, row

OWN = frozenset(map(ip_to_int, ("192.0.2.1", "2001:db8::1", "127.0.0.1")))
POD4, POD6 = "10.1.0.2", "fd00::2"


def ways(*views: Any) -> set[tuple[str, int, int, str, int]]:
    """Return address, port and protocol of each frontend, with its backend's address and port."""
    return {
        (frontend.address, frontend.port, route.protocol, ip_text(unpack_ip(address)), port)
        for view in filter(None, views)
        for route in routes_of(view, NODE)
        for frontend in route.frontends
        for address, port in route.backends
    }


@in_fake_time
@pytest.mark.parametrize(
    ("port", "expected"),
    [
        (HostPort(8080, 80), {("0.0.0.0", 8080, 6, POD4, 80), ("::", 8080, 6, POD6, 80)}),
        (HostPort(53, 5353, "UDP", "0.0.0.0"), {("0.0.0.0", 53, 17, POD4, 5353)}),
        (HostPort(8080, 80, address="2001:DB8::1"), {("2001:db8::1", 8080, 6, POD6, 80)}),
        (HostPort(443, 80, address="10.96.0.1"), set()),
        (HostPort(8080, 80, address="127.0.0.1"), set()),
        (HostPort(30_080, 80), set()),
        (HostPort(8080, 80, "SCTP"), {("0.0.0.0", 8080, 132, POD4, 80), ("::", 8080, 132, POD6, 80)}),
    ],
)
async def test_host_port_uses_node_addresses_without_shadowing_services(port: HostPort, expected: set[Any]) -> None:
    pod = replace(await Node().create(host_ports=(port,)), ipv6=POD6)
    assert ways(host_port_service(pod, NODE, OWN)) == expected


@in_fake_time
async def test_host_ports_track_pod_lifecycle_and_node_address(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    kubelet, directory = Kubelet(tmp_path), ServiceDirectory()
    ports = HostPorts(NODE, kubelet.node.endpoints, directory.set_local_service)

    def served() -> set[tuple[str, int]]:
        directory.flush_changes(10)
        return {way[:2] for way in ways(*directory.views.values())}

    kubelet.tell(row())
    mappings = [{"hostPort": 1, "containerPort": 80}, {"hostPort": 2, "containerPort": 80, "hostIP": "192.0.2.1"}]
    await kubelet.add(runtimeConfig={"portMappings": mappings})
    assert served() == {("0.0.0.0", 1)}
    assert "hostPort 2 of pod shop/web-0 is not served: the node has no address 192.0.2.1" in caplog.text
    ports.set_addresses(OWN)
    assert served() == {("0.0.0.0", 1), ("192.0.2.1", 2)}
    await kubelet.runtime.call("DEL")
    assert (served(), directory.views) == (set(), {})
