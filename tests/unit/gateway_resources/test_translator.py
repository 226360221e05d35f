"""The translation is incremental and deterministic. tests/gateway/envoy tests its meaning."""

from random import Random

import pytest

from cilia.contracts.gateway_routes import BackendTls
from cilia.contracts.gateways import GatewayOptions
from cilia.envoy.xds.session import CLUSTER, ENDPOINTS, ROUTES
from services.gateway.resources import hosts
from services.gateway.resources.environment import Environment
from services.gateway.resources.translator import Translator
from tests.gateway.envoy.parts import backend, listener, route, rule
from tests.proxy.resources.certificates import CA

HOSTS = "", "*.test", "a.test", "*.a.test", "b.a.test"
SECRETS = CA.issue("a"), CA.issue("b"), {"tls.crt": b"bad"}, None


def random_change(rng):
    """Return the position of an argument of Translator.update, a key and its value."""
    pick = rng.choice
    protocol = pick(("HTTP", "HTTP", "HTTPS", "HTTPS", "TLS", "TCP", "UDP"))
    hostname = "" if protocol in ("TCP", "UDP") else pick(HOSTS)
    new_listener = listener(
        pick((1, 2)), protocol, hostname, *["ns/key"] * (protocol == "HTTPS"), is_closed=rng.random() < 0.1
    )
    share = backend(pick("ab"), protocol=pick(("http1", "udp")), tls=pick((None, BackendTls("a.test"))))
    names = rng.sample(HOSTS[1:], rng.randrange(3))
    new_route = route(rule(pick(("/", "/a", "/b")), share), on=pick("xyz"), hosts=names, is_fallback=rng.random() < 0.2)
    return pick(
        (
            *[(0, pick("xyz"), pick((None, new_listener, new_listener)))] * 2,
            *[(0, pick("123456"), pick((None, new_route, new_route)))] * 4,
            (0, "", pick((None, GatewayOptions("", "ns/key"), GatewayOptions("", trusted_hops=1)))),
            (1, (f"ns/{pick('ab')}", 80, pick((False, True))), pick((None, [("10.0.0.1", 80, 1)]))),
            (2, "ns/key", pick(SECRETS)),
        )
    )


@pytest.mark.parametrize("max_copies", [1, hosts.MAX_COPIES])
def test_any_history_of_changes_gives_the_bytes_of_a_fresh_translation(monkeypatch, max_copies):
    monkeypatch.setattr(hosts, "MAX_COPIES", max_copies)
    rng, translator, state = Random(max_copies), Translator(Environment()), ({}, {}, {})
    for _ in range(80):
        change, before = ({}, {}, {}), dict(translator.resources)
        for position, key, value in (random_change(rng) for _ in range(rng.randint(1, 3))):
            change[position][key] = state[position][key] = value
        changed = translator.update(*change)
        fresh = Translator(Environment())
        fresh.update(*(dict(rng.sample(list(each.items()), len(each))) for each in state))
        assert (translator.resources, translator.refused) == (fresh.resources, fresh.refused)
        assert changed == {key for key, _ in before.items() ^ fresh.resources.items()}
    translator.update(*map(dict.fromkeys, state))
    assert not translator.resources


def test_a_new_route_changes_only_its_route_table_and_cluster():
    translator = Translator(Environment())
    translator.update({"web": listener(80), "other": listener(81), "old": route(rule("/", "a"))})
    cluster = "ns/b:80/http1"
    assert translator.update({"new": route(rule("/b", "b"))}) == {
        (ROUTES, "tcp/80"),
        (CLUSTER, cluster),
        (ENDPOINTS, cluster),
    }


def test_the_route_table_does_not_grow_with_the_product_of_hosts_and_wildcard_routes():
    translator, count = Translator(Environment()), 200
    named = {f"h{each}": route(rule("/own", "a"), hosts=[f"h{each}.test"]) for each in range(count)}
    translator.update({"web": listener(80), "all": route(*(rule(f"/{each}", "a") for each in range(count))), **named})
    assert len(translator.resources[ROUTES, "tcp/80"].body) < count * 500


def test_system_authorities_are_the_first_bundle_that_exists(monkeypatch, tmp_path):
    (bundle := tmp_path / "bundle").touch()
    monkeypatch.setattr("services.gateway.resources.environment.CA_BUNDLES", (str(tmp_path / "none"), str(bundle)))
    assert Environment().system_authorities == str(bundle)
