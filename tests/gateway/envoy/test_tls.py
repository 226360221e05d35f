"""TLS towards clients and backends."""

import ssl

from cryptography.hazmat.primitives.asymmetric import rsa

from cilia.contracts.gateway_routes import BackendTls
from cilia.contracts.gateways import GatewayOptions
from cilia.model.gateway.matching.decision import Request, decide
from cilia.model.gateway.matching.hosts import MAX_LISTED_LISTENERS
from tests.gateway.envoy.parts import backend, listener, route, rule
from tests.proxy.resources.certificates import CA, Authority, serving

TRUSTED = CA.trust["ca.crt"].decode()


def site(gateway, hostname, *secrets, to="a", **fields):
    return {
        f"listener {hostname}": listener(gateway.port, "HTTPS", hostname, *secrets or ["ns/good"], **fields),
        f"route {hostname}": route(rule("/", to), on=f"listener {hostname}", hosts=filter(None, [hostname])),
    }


async def test_a_host_of_another_listener_gets_421_and_a_host_of_none_404(gateway):
    await gateway.add_backends("a", "b")
    parts = site(gateway, "*.w.test") | site(gateway, "x.w.test", to="b") | site(gateway, "c.w.test", is_closed=True)
    expected = {
        ("a.w.test", "a.w.test"): "a",
        ("a.w.test", "b.b.w.test"): "a",
        ("X.w.test", "x.w.test"): "b",
        ("a.w.test", "X.w.test.:443"): 421,
        ("x.w.test", "a.w.test"): 421,
        ("a.w.test", "c.w.test"): 421,
        ("a.w.test", "other.test"): 404,
        ("c.w.test", "c.w.test"): 0,
        ("", "a.w.test"): 0,
    }
    many = {str(each): listener(gateway.port, "TLS", f"n{each}.test") for each in range(MAX_LISTED_LISTENERS)}
    steps = (
        ({}, {}),
        (many, {("a.w.test", "other.test"): 421}),
        (dict.fromkeys(many) | site(gateway, ""), {("", "a.w.test"): 421, ("", "other.test"): "a"}),
    )
    for change, effect in steps:
        parts, expected = parts | change, expected | effect
        await gateway.update(parts)
        for (sni, host), result in expected.items():
            decision = decide(parts, Request(gateway.port, host, server_name=sni))
            predicted = decision.rule.backends[0].upstream.service[3:] if decision.rule else decision.status
            assert await gateway.result("/", host, sni=sni) == result == predicted, (sni, host)


async def test_a_bad_secret_closes_only_its_own_listener_until_it_is_replaced(gateway):
    await gateway.add_backends("a", "b")
    secrets = {
        "ns/mismatched": CA.issue("a") | {"tls.key": CA.issue("b")["tls.key"]},
        "ns/short": CA.issue("a", key=rsa.generate_private_key(65537, 1024)),
        "ns/expired": CA.issue("a", days=-1),
    }
    bad, good = ["missing", "mismatched", "short", "expired"], [f"n{each}" for each in range(25)]
    parts = site(gateway, "") | site(gateway, "two", "ns/missing", "ns/good")
    for name in bad + good:
        parts |= site(gateway, name, f"ns/{name}" if name in bad else "ns/good")
    await gateway.update(parts, secrets=secrets)
    await gateway.restart()
    for name, reason in (("missing", "is missing"), ("mismatched", "does not match"), ("short", "2048 bits")):
        assert reason in gateway.translator.refused[f"listener {name}"]
    assert {await gateway.result("/", name, sni=name) for name in bad} == {0}
    assert {await gateway.result("/", name, sni=name) for name in [*good, "two"]} == {"a"}
    await gateway.update(site(gateway, "n0", to="b"), secrets={f"ns/{name}": CA.issue(name) for name in bad})
    assert [await gateway.result("/", name, sni=name) for name in [*bad, "n0"]] == [*"aaaab"]
    assert not gateway.translator.refused
    await gateway.update(secrets={"ns/short": None})
    assert await gateway.result("/", "short", sni="short") == 0
    await gateway.update(secrets={"ns/short": CA.issue("short")})
    assert await gateway.result("/", "short", sni="short") == "a"


async def test_clients_need_a_certificate_of_the_current_ca_unless_unverified_ones_are_allowed(gateway):
    await gateway.add_backends("a")
    other = Authority()
    clients = CA.issue("client"), other.issue("client"), None

    async def named_clients(**fields):
        await gateway.update(site(gateway, "", **fields))
        responses = [await gateway.ask(sni="", certificate=each) for each in clients]
        return ["x-forwarded-client-cert" in each.seen if each.status else None for each in responses]

    assert await named_clients(client_authorities=TRUSTED) == [True, None, None]
    assert await named_clients(client_authorities=other.trust["ca.crt"].decode()) == [None, True, None]
    assert await named_clients(client_authorities=TRUSTED, allows_unverified_clients=True) == [False] * 3
    assert await named_clients(client_authorities=TRUSTED) == [True, None, None]


async def test_a_backend_must_have_a_certificate_of_the_ca_with_an_accepted_name(gateway):
    await gateway.add_backends("tls", tls=serving("in.test", "*.w.test", "spiffe://test/in"))
    expected = {
        BackendTls("in.test", TRUSTED): "tls",
        BackendTls("a.w.test", TRUSTED): "tls",
        BackendTls("other.test", TRUSTED): 503,
        BackendTls("in.test", Authority().trust["ca.crt"].decode()): 503,
        BackendTls("in.test"): 503,
        BackendTls("other.test", TRUSTED, ("no.test", "in.test")): "tls",
        BackendTls("other.test", TRUSTED, uris=("spiffe://test/in",)): "tls",
        BackendTls("in.test", TRUSTED, ("no.test",), ("spiffe://test/no",)): 503,
    }
    await gateway.serve(*(route(rule(f"/{index}", backend("tls", tls=each))) for index, each in enumerate(expected)))
    assert [await gateway.result(f"/{index}") for index in range(len(expected))] == list(expected.values())


async def test_the_gateway_presents_its_client_certificate_once_the_secret_arrives(gateway):
    (context := serving("in.test")).verify_mode = ssl.CERT_REQUIRED
    await gateway.add_backends("tls", tls=context)
    await gateway.update({"": GatewayOptions("", "ns/client")})
    await gateway.serve(route(rule("/", backend("tls", tls=BackendTls("in.test", TRUSTED)))))
    assert (await gateway.result(), gateway.translator.refused) == (503, {"": "secret ns/client is missing"})
    await gateway.update(secrets={"ns/client": CA.issue("gateway")})
    assert (await gateway.result(), gateway.translator.refused) == ("tls", {})
