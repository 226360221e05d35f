"""Tests which Service addresses a node is eligible to announce on L2."""

import pytest

from cilia.contracts.services import Backend, BackendState, Balancing
from laboratory.service_maps import service_view
from services.agent.base.address import parse_packed
from services.agent.core.balancer.directory import ServiceView
from services.agent.features.l2.candidacy import EligibleAddresses

ADDRESS = "203.0.113.80"
ANYWHERE = service_view([], announced_ips=(ADDRESS,))
HERE, THERE = Backend(1, node="here"), Backend(1, node="there")


def local(*backends: Backend, prefix: str = "10.0.0.") -> ServiceView:
    rows = {f"{prefix}{number}": backend for number, backend in enumerate(backends)}
    return service_view(rows, announced_ips=(ADDRESS,), balancing=Balancing(external_local=True))


@pytest.mark.parametrize(
    ("views", "is_candidate"),
    [
        ([ANYWHERE], True),
        ([service_view([])], False),
        ([service_view([], announced_ips=("nonsense",))], False),
        ([local(HERE, THERE)], True),
        ([local(THERE)], False),
        ([local()], False),
        ([local(HERE, prefix="fd00::")], False),
        ([local(Backend(1, BackendState.TERMINATING, node="here"))], True),
        ([local(Backend(1, BackendState.TERMINATING, node="here"), THERE)], False),
        ([local(Backend(1, BackendState.QUARANTINED, node="here"))], False),
        ([local(Backend(1, weight=0, node="here"))], False),
        ([ANYWHERE, local(THERE)], False),
        ([ANYWHERE, local()], True),
        ([ANYWHERE, local(Backend(1, node="b/here", cluster="b"))], True),
    ],
)
def test_node_is_l2_announcement_candidate_only_if_it_can_serve_address(
    views: list[ServiceView], is_candidate: bool
) -> None:
    candidacy = EligibleAddresses("here")
    for view in views:
        candidacy.update_service(None, view)
    assert bool(candidacy.addresses) == is_candidate


@pytest.mark.parametrize(("name", "is_sticky"), [("shop/web", False), ("shop/cilium-gateway-web", True)])
def test_only_the_address_of_a_gateway_stays_with_its_holder(name: str, is_sticky: bool) -> None:
    candidacy = EligibleAddresses("here")
    candidacy.update_service(None, local(HERE), name)
    assert (parse_packed(ADDRESS) in candidacy.sticky) == is_sticky
    candidacy.update_service(local(HERE), None, name)
    assert not candidacy.sticky


def test_shared_ip_stays_eligible_for_l2_announcement_until_last_service_is_removed() -> None:
    candidacy = EligibleAddresses("here")
    assert candidacy.update_service(None, ANYWHERE) == {parse_packed(ADDRESS)}
    assert not candidacy.update_service(None, local(HERE))
    assert not candidacy.update_service(ANYWHERE, None)
    assert not candidacy.update_service(local(HERE), local(HERE, THERE))
    assert candidacy.update_service(local(HERE, THERE), None) == {parse_packed(ADDRESS)}
    assert not candidacy.addresses
