"""Tests that the agent releases its health probe port when a pod needs it as a host port."""

from types import SimpleNamespace

from cilia.contracts.agent import HostPort
from services.agent.base.config import Config
from services.agent.features.node_health.subsystem import HealthPort


def test_agent_frees_its_health_port_while_a_pod_uses_it_as_host_port():
    views, pods = [], [SimpleNamespace(full_name="default/udp", host_ports=[HostPort(4241, 80, "UDP")])]
    port = HealthPort(Config(node="n1", ipv4="192.0.2.1"), lambda view: not views.append(view), pods)
    assert port.keep(["10.0.0.0"]) == ""
    pods.append(SimpleNamespace(full_name="default/web", host_ports=[HostPort(4241, 80)]))
    assert port.keep(["10.0.0.0"]) == "pod default/web uses TCP port 4241 (setting 'health.node_port')"
    pods.pop()
    assert port.keep(["10.0.0.0"]) == ""
    assert [view.host_addresses for view in views] == [("192.0.2.1",), (), ("192.0.2.1",)]
