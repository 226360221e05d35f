"""All endpoints of a container carry all its networks, from its first link on."""

import msgspec
import pytest

from cilia.contracts.networks import Isolation
from cilia.model.dns.views import View
from cilia.runtime.errors import BadInput
from services.docker.inventory import Inventory, Member, Network, Summary
from services.docker.placement import Placement
from tests.unit.docker.test_desired import BUILT, COMPOSED


def network(name, *, key="1", internal=False, **options):
    members = {key: Member("web", name, "10.244.0.2/32")} if key else {}
    return Network(f"id-{name}", name, options, members, BUILT, internal)


def place(*networks, state="running", listed=("front",), labels=COMPOSED):
    settings = {"Networks": dict.fromkeys(listed)}
    summary = {
        "Id": "1",
        "Names": ["/web"],
        "NetworkSettings": settings,
        "ImageID": "i",
        "Labels": labels,
        "State": state,
    }
    container = msgspec.convert(summary, Summary)
    placement = Placement(container, Inventory(list(networks), [container]), "node1")
    placement.check(cluster="default", nodes=["node1", "node2"])
    return [placement.request(each, image_labels={}, netns="/netns") for each in placement.links]


@pytest.mark.parametrize(("state", "expected"), [("created", ["back", "front"]), ("running", ["front"])])
def test_docker_network_without_a_link_counts_only_while_the_container_starts(state, expected):
    (first,) = place(
        network("back", key=""), network("front", key="ep-front"), state=state, listed=("id-back", "front")
    )
    assert [each.name for each in first.membership.networks] == expected


def test_endpoints_of_one_container_share_the_namespace_and_the_labels():
    back, front = place(network("back", internal=True), network("front", namespace="shop"))
    assert (back.namespace, back.labels, back.membership.labels) == ("shop", front.labels, front.membership.labels)
    assert (back.membership.attached, front.membership.attached) == ("back", "front")


@pytest.mark.parametrize("labels", [COMPOSED, {}])
@pytest.mark.parametrize(
    ("networks", "expected"),
    [
        ([network("front")], Isolation.NONE),
        ([network("front"), network("back", key="")], Isolation.PROJECT),
        ([network("front", isolation="none"), network("back", key="")], Isolation.NONE),
        ([network("front"), network("back", key="", node="node1")], Isolation.PROJECT),
        ([network("front"), network("back", key="", node="node2")], Isolation.NONE),
        ([network("front", isolation="all")], Isolation.PODS),
        ([network("front", internal=True, isolation="none")], Isolation.INTERNAL),
    ],
)
def test_container_isolation_follows_the_networks_of_its_project(networks, expected, labels):
    assert place(*networks, labels=labels)[0].membership.isolation is expected


@pytest.mark.parametrize("options", [{}, {"isolation": "project"}])
def test_docker_networks_on_different_nodes_are_isolated_only_on_request(options):
    def view_on(joined):
        nodes = {"front": "node1", "back": "node1", "far": "node2", "far-back": "node2"}
        networks = [network(name, key="1" * (name == joined), node=node) for name, node in nodes.items()]
        networks[1].options.update(options)
        return View.of(place(*networks, listed=(joined,))[0].membership)

    assert view_on("front").needs_network(view_on("back"))
    assert view_on("far").needs_network(view_on("far-back"))
    assert view_on("front").needs_network(view_on("far")) == bool(options)


@pytest.mark.parametrize(
    ("other", "reason"),
    [
        (network("elsewhere"), "network back: it has another driver"),
        (network("back", node="node2"), r"back \(node=node2\), front \(node=node1\)"),
        (network("back", namespace="b"), "the same namespace"),
        (network("back", isolation="yes"), "isolation=yes"),
    ],
)
def test_docker_networks_that_cannot_be_combined_are_refused_by_name(other, reason):
    with pytest.raises(BadInput, match=reason):
        place(other, network("front", namespace="a"), listed=("back", "front"))
