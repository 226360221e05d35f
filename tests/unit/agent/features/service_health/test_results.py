"""Tests the rise and fall thresholds of health checks, and which backends a node checks."""

from socket import IPPROTO_TCP, IPPROTO_UDP

import pytest

from cilia.contracts.services import Backend, BackendState, Balancing, HealthCheck, ServicePort
from laboratory.service_maps import service_view
from services.agent.features.service_health.results import CheckResults, targets_of

DNS, HTTP = ServicePort("dns", IPPROTO_UDP, 53), ServicePort("http", IPPROTO_TCP, 80, 8080)


@pytest.mark.parametrize(
    ("results", "passes"),
    [
        ("+", None),
        ("--", None),
        ("--+--+", None),
        ("++", True),
        ("---", False),
        ("++--+--", True),
        ("+++++---", False),
        ("---+-+", False),
        ("------++", True),
    ],
)
def test_backend_health_state_changes_after_consecutive_rise_or_fall_results(results: str, passes: bool | None) -> None:
    finding = CheckResults(passes_in_table=True)
    for result in results:
        finding.record_result(HealthCheck(rise=2, fall=3), has_passed=result == "+")
    assert (finding.passes, finding.needs_report) == (passes, passes is False)


def test_node_health_checks_only_in_service_backends_assigned_to_it() -> None:
    backends = {state.value: Backend(1, state, checker="here") for state in BackendState}
    backends["another's"] = Backend(1, node="here", checker="there")
    targets = targets_of(service_view(backends, balancing=Balancing(check=HealthCheck())), "here")
    found = {target.backend.address: passes for target, passes in targets.items()}
    assert found == {"active": True, "terminating": True, "quarantined": False}


@pytest.mark.parametrize(
    ("check", "ports", "checked"),
    [
        (HealthCheck(), (DNS, HTTP), [8080]),
        (HealthCheck(port=9), (DNS, HTTP), [9]),
        (HealthCheck(port=9), (DNS,), [9]),
        (HealthCheck(), (DNS,), []),
        (None, (HTTP,), []),
    ],
)
def test_backend_health_check_uses_configured_port_or_first_tcp_port(
    check: HealthCheck | None, ports: tuple[ServicePort, ...], checked: list[int]
) -> None:
    view = service_view({"10.0.0.1": Backend(1, checker="here")}, ports=ports, balancing=Balancing(check=check))
    assert [target.port for target in targets_of(view, "here")] == checked


@pytest.mark.parametrize(("node", "absent"), [("here", ""), ("", ""), ("there", "there")])
def test_health_check_of_remote_backend_records_the_backends_node(node: str, absent: str) -> None:
    view = service_view({"10.0.0.1": Backend(1, node=node, checker="here")}, balancing=Balancing(check=HealthCheck()))
    assert [target.absent_node for target in targets_of(view, "here")] == [absent]
