"""On the shared gateway, a host belongs to one namespace, unless that one grants it."""

from itertools import product

import pytest

from cilia.model.gateway.parsing.ingress import ALLOWED_NAMESPACES
from tests.unit.model.gateway.test_ingress import APP, EXACT_TLS, PASSING, SHARING, TLS
from tests.unit.model.gateway.world import World, ingress, make, service

OTHER, NEWER = "other/app", "Ingress/other/i"
FALLBACK = "defaultBackend: {service: {name: app, port: {number: 80}}}"
PLAIN = {"ingress.cilium.io/force-https": "disabled"}


def at(month, found):
    found["metadata"]["creationTimestamp"] = f"2026-{month:02}-01T00:00:00Z"
    return found


def shared(*ingresses):
    """Return a world in which each Ingress is newer than the one before it."""
    return World(service("third/app"), *map(at, range(1, 13), ingresses), settings=SHARING)


def allowing(names):
    return {ALLOWED_NAMESPACES: names}


@pytest.mark.parametrize("host", ["a.test", "*.test", ""])
def test_later_namespace_cannot_add_a_path_to_a_host_and_is_told_why(host):
    world = shared(ingress(host=host), ingress("other/i", host, "/login"))
    assert (world.ask("/login"), world.problems(NEWER), world.problems("Ingress/default/i")) == (
        APP,
        {"HostConflict"},
        set(),
    )
    message = world.statuses[NEWER].conditions[0].message
    assert all(each in message for each in (host, "namespace default", ALLOWED_NAMESPACES))
    world.delete("Ingress/default/i")
    assert (world.ask("/login"), world.problems(NEWER)) == (OTHER, set())


def list_intruders():
    for host, tls, annotations in product(("a.test", "*.test", ""), ("", TLS, EXACT_TLS), ({}, PLAIN, PASSING)):
        yield ingress("other/i", host, more=f"{FALLBACK}, {tls}", annotations=annotations)


@pytest.mark.parametrize("host", ["a.test", "*.test"])
@pytest.mark.parametrize(("tls", "annotations"), [("", {}), (TLS, {}), (EXACT_TLS, PLAIN), ("", PASSING)])
def test_no_later_ingress_of_another_namespace_gets_or_changes_a_request_for_a_host(host, tls, annotations):
    def own():
        return ingress(host=host, path="/" if annotations is PASSING else "/shop", more=tls, annotations=annotations)

    requests = [*product(("/shop", "/login"), ["a.test"], (80, 443))]
    world = shared(own())
    before = [world.ask(*each) for each in requests]
    for intruder in list_intruders():
        world.add(at(2, intruder))
        for request, expected in zip(requests, before, strict=True):
            if expected == "closed":  # it may get another namespace's wildcard certificate
                assert world.ask(*request) in ("closed", APP, 404), (request, intruder)
            else:
                assert world.ask(*request) == expected, (request, intruder)


@pytest.mark.parametrize(
    "older", [ingress("other/i", ""), make("Ingress", "other/i", f"ingressClassName: cilium, {FALLBACK}")]
)
def test_rule_without_a_host_and_default_backend_get_only_hosts_without_an_owner(older):
    world = shared(older, ingress(path="/shop"))
    assert [world.ask("/shop"), world.ask("/login"), world.ask("/login", "b.test")] == [APP, 404, OTHER]
    world.add(at(2, ingress(path="/shop", annotations=allowing("other"))))
    assert world.ask("/login") == OTHER


def test_own_wildcard_and_default_backend_still_get_the_rest_of_a_host():
    world = shared(ingress(path="/a"), ingress("w", "*.test", "/w", FALLBACK), ingress("other/i", "b.example"))
    assert [world.decide(path).route.source for path in ("/a", "/w", "/x")] == [
        f"Ingress/default/{each}" for each in "iww"
    ]


def test_second_default_backend_serves_its_own_hosts_with_a_warning():
    world = shared(ingress(path="/a", more=FALLBACK), ingress("other/i", "b.test", "/b", FALLBACK))
    assert [world.ask("/x", host) for host in ("a.test", "b.test", "c.test")] == [APP, OTHER, APP]
    assert not world.problems(NEWER)
    assert "serves only the hosts of this Ingress" in world.statuses[NEWER].warnings[0]


@pytest.mark.parametrize(("names", "expected"), [("third, other", OTHER), ("*", OTHER), ("third", APP), ("", APP)])
def test_only_the_owner_can_grant_a_host(names, expected):
    guest = ingress("third/i", path="/guest", annotations=allowing("*"))
    world = shared(
        ingress(annotations=allowing(names)), guest, ingress("other/i", path="/login", annotations=allowing("*"))
    )
    assert world.ask("/login") == expected


def test_granted_namespace_does_not_replace_the_certificate_of_the_owner():
    guest = ingress("other/i", path="/guest", more=EXACT_TLS)
    world = shared(ingress(annotations=allowing("other")), guest, ingress("late", path="/late", more=EXACT_TLS))
    assert (world.decide(port=443).listener.certificates, world.ask("/guest", port=443)) == (("default/cert",), OTHER)


def test_hosts_that_a_wildcard_grants_each_belong_to_one_namespace():
    platform = ingress(host="*.test", annotations=allowing("*"))
    world = shared(platform, ingress("other/i"), ingress("third/i", path="/login"), ingress("third/j", "b.test"))
    assert [world.ask("/login"), world.ask(host="b.test"), world.ask(host="c.test")] == [OTHER, "third/app", APP]


def test_ingress_with_a_refused_host_keeps_its_other_hosts():
    both = ingress("other/i", "b.test")
    both["spec"]["rules"] += ingress(path="/login")["spec"]["rules"]
    world = shared(ingress(), both)
    assert [world.ask("/login"), world.ask(host="b.test")] == [APP, OTHER]


def test_invalid_edit_does_not_give_a_host_away():
    broken = ingress(path="'/a('")
    broken["spec"]["rules"][0]["http"]["paths"][0]["pathType"] = "ImplementationSpecific"
    assert shared(broken, ingress("other/i")).ask() == 404
