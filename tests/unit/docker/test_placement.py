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


def placement_of(*networks, state="running", listed=("front",), labels=COMPOSED):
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
    return Placement(container, Inventory(list(networks), [container]))


def place(*networks, **container):
    placement = placement_of(*networks, **container)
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
        ([network("front")], Isolation.PODS),
        ([network("front"), network("back", key="", isolation="none")], Isolation.PODS),
        ([network("front", isolation="project")], Isolation.PROJECT),
        ([network("front", isolation="none"), network("back", key="")], Isolation.NONE),
        ([network("front", isolation="all")], Isolation.PODS),
        ([network("front", internal=True, isolation="none")], Isolation.INTERNAL),
    ],
)
def test_container_isolation_follows_the_networks_of_its_project(networks, expected, labels):
    assert place(*networks, labels=labels)[0].membership.isolation is expected


@pytest.mark.parametrize(
    ("options", "is_isolated"), [({}, True), ({"isolation": "project"}, True), ({"isolation": "none"}, False)]
)
def test_docker_networks_on_different_nodes_are_isolated_unless_they_opt_out(options, is_isolated):
    def view_on(joined):
        nodes = {"front": "node1", "far": "node2"}
        networks = [network(name, key="1" * (name == joined), node=node, **options) for name, node in nodes.items()]
        return View.of(place(*networks, listed=(joined,))[0].membership)

    assert view_on("front").needs_network(view_on("far")) == is_isolated


@pytest.mark.parametrize(
    ("networks", "labels", "expected"),
    [
        ([network("front")], {}, ""),
        ([network("front", dns="docker")], {}, "docker"),
        ([network("front", dns="docker"), network("back")], {}, ""),
        ([network("front", dns="docker"), network("back", dns="cilia")], {}, "cilia"),
        ([network("front", dns="cilia")], {"cilia.dns": "docker"}, "docker"),
        ([], {}, "docker"),
    ],
)
def test_container_keeps_dockers_resolver_only_if_its_label_or_all_its_networks_say_so(networks, labels, expected):
    assert placement_of(*networks, labels=labels).resolver == expected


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
