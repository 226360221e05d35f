"""The pools that labels, annotations and selectors choose for a pod."""

from typing import Any

import pytest

from cilia.contracts.agent import CreateEndpoint
from cilia.contracts.pod_pools import FAMILY_POOLS, IP_POOL, PoolChoice
from cilia.contracts.tables import Pool, PoolBinding
from services.agent.base.errors import BadField
from services.agent.core.node.pool_choice import address_request

BLUE = PoolBinding("blue", pod_selector="app in (db)", namespace_selector="team in (a)")
ROWS = {
    "default": Pool("10.0.0.0/16", 24, binding=PoolBinding("default", is_configured=True)),
    "default6": Pool("fd00::/48", 64),
    "blue": Pool("10.1.0.0/16", 24, binding=BLUE),
    "blue_v6": Pool("fd01::/48", 64, binding=BLUE),
    "red": Pool("10.2.0.0/16", 24, binding=PoolBinding("red", pod_selector="io.kubernetes.pod.name in (db-0)")),
    "old": Pool("10.3.0.0/16", 24, binding=PoolBinding("old", pod_selector="", is_retired=True)),
}
BOTH = {4: "blue", 6: "blue_v6"}
SELECTED = {"labels": {"app": "db"}, "namespace_labels": {"team": "a"}}


def pools(name: str = "web", versions: tuple[int, ...] = (4, 6), **fields: Any) -> object:
    return address_request(CreateEndpoint("shop", name, "", **fields), ROWS, versions).pools


@pytest.mark.parametrize(
    ("pod", "expected"),
    [
        ({"labels": {"app": "db"}}, {}),
        (SELECTED, BOTH),
        ({"name": "db-0"}, {4: "red"}),
        ({**SELECTED, "pools": PoolChoice("red", requires_match=True)}, {4: "red", 6: "blue_v6"}),
        ({**SELECTED, "pools": PoolChoice("default", "default")}, {4: "default"}),
        ({"pools": PoolChoice("red", "red"), "versions": (4,)}, {4: "red"}),
        ({"pools": PoolChoice("blue", "red"), "labels": {"cilia.io/pool6": "blue"}}, BOTH),
        ({"labels": {IP_POOL: "blue"}, "namespace_labels": {FAMILY_POOLS[4]: "red"}}, BOTH),
        ({"namespace_labels": {IP_POOL: "blue", FAMILY_POOLS[4]: "red"}}, {4: "red", 6: "blue_v6"}),
        ({"labels": {IP_POOL: "blue"}, "uid": "of-kubernetes"}, {}),
    ],
)
def test_pod_gets_the_ip_pool_with_the_highest_precedence(pod: dict[str, Any], expected: object) -> None:
    assert pools(**pod) == expected


@pytest.mark.parametrize(
    ("pod", "message"),
    [
        ({"pools": PoolChoice("green")}, "ipv4-pool 'green': no such IPv4 pool"),
        ({"pools": PoolChoice("red", "red")}, "no such IPv6 pool; known pools: default6, blue$"),
        ({"pools": PoolChoice("old")}, "was deleted"),
        ({"labels": {"cilia.io/pool": "old"}}, "was deleted"),
        ({"pools": PoolChoice(requires_match=True)}, "no IPv4 pool selects this pod"),
        ({**SELECTED, "name": "db-0"}, "several IPv4 pools select this pod: blue, red"),
    ],
)
def test_pod_without_exactly_one_usable_ip_pool_gets_no_address(pod: dict[str, Any], message: str) -> None:
    with pytest.raises(BadField, match=message):
        pools(**pod)
