"""The policy tools agree with Envoy, and work from the requests that it has reported."""

from random import Random

import pytest

from cilia.contracts.explanations import ExplainFlow, PeerSelector
from cilia.contracts.http_requests import HttpRequest
from laboratory.wait import block_until
from tests.cluster.http.web import PORT, PUBLIC, policy, status
from tests.cluster.test_policy_explained import explain_flows
from tests.cluster.test_recorded_flows import ask

pytestmark = pytest.mark.cluster

CONDITIONS = {
    "method": ["GET", "POST", "GET|HEAD", "P.*"],
    "path": ["/a", "/a/.*", r"/a(\?.*)?", "/a/[0-9]+", "(?i)/A.*", "/b|/a/1"],
    "host": ["web", "web(:8080)?", r".*\.test"],
    "headers": [["X-A"], ["x-a: 1"]],
    "headerMatches": [
        [{"name": "X-A", "value": "1", "mismatch": each}] for each in ("LOG", "ADD", "DELETE", "REPLACE")
    ],
}
PATHS = ("/a", "/a?x=1", "/a/", "/a/1", "/A", "/b", "/a//1", "/a/../b", "/a/%2e%2e/b", "/%61", "/a%2f1")


def random_rule(random):
    return {name: random.choice(CONDITIONS[name]) for name in random.sample([*CONDITIONS], random.randint(1, 2))}


def random_policy(random, direction, name):
    mode = random.choice([{}] * 4 + [{"annotations": {"cilia.io/audit": "true"}}, {"peers": {}}])
    return policy(direction, random_rule(random), name=f"{direction}-{name}", **mode)


def random_request(random):
    method, host = random.choice(["GET", "HEAD", "POST", "PUT"]), random.choice(["web", "web:8080", "a.test"])
    return HttpRequest(method, random.choice(PATHS), host, random.choice([(), (("X-A", "1"),), (("x-a", "2"),)]))


def test_policy_explain_matches_real_http_verdicts_under_random_rules(cluster, policies, server, seen):
    outcomes = set()
    for seed in range(10):
        client = cluster.pod("node1", "shop", f"client{seed}", {"app": "client"})
        random, ends = Random(seed), (PeerSelector(client.name), PeerSelector(server.name))
        text = "".join(random_policy(random, direction, name) for direction in ("egress", "ingress") for name in "ab")
        policies.apply(text)
        requests = [random_request(random) for _ in range(30)]
        answers = explain_flows(cluster, [ExplainFlow(*ends, str(PORT), request=each) for each in requests])
        for request, explained in zip(requests, answers, strict=True):
            headers = dict(request.headers, Host=request.host)
            found = status(client, random.choice(server.addresses), request.path, request.method, headers=headers)
            deciding = explained.ingress if explained.egress.allowed else explained.egress
            expected = 200 if explained.allowed else 307 if deciding.because == "refused" else 403
            assert found == expected, (request, text)
            outcomes.add((explained.egress.allowed, explained.ingress.allowed))
    assert len(outcomes) == 4


def test_suggested_http_policy_allows_only_the_request_it_was_suggested_for(policies, client, server, seen):
    policies.apply(policy("egress", PUBLIC) + policy("ingress", PUBLIC))
    explain = ("policy", "explain", client.name, server.name, str(PORT))
    assert policies.cilia(*explain).stdout.count("proxied by Envoy") == 2
    assert "path /public.*" in policies.cilia("policy", "get", "--endpoint", server.name).stdout
    policies.apply(policies.cilia(*explain, "--method", "PUT", "--path", "/a.b", "--yaml").stdout)
    requests = (("/a.b", "PUT"), ("/axb", "PUT"), ("/a.b", "GET"))
    assert [status(client, server.ipv4, *each) for each in requests] == [200, 403, 403]


def for_library(*http, name, isolates=True, **more):
    spec = {"endpointSelector": {"matchLabels": {"app": "library"}}, "enableDefaultDeny": {"ingress": isolates}}
    return policy("ingress", *http, peers={}, name=name, spec=spec, **more)


def test_recorded_http_requests_are_used_to_generate_and_preview_policies(cluster, policies, serve):
    # Other tests have filled the record with the requests of `client` and `web`.
    reader = cluster.pod("node1", "shop", "reader", {"app": "reader"})
    library = cluster.pod("node2", "shop", "library", {"app": "library"})
    serve(library)

    def statuses(*requests):
        return [status(reader, library.ipv4, *each.split()[::-1]) for each in requests]

    def recorded():
        flows = ask(policies, "flows", "--requests", "--to", library.name)
        return {each["request"]["path"] for each in flows if each.get("request")}

    policies.apply(for_library({}, name="observe", isolates=False))
    assert statuses("GET /books/1", "GET /books/2?key=marker", "POST /loan.json") == [200] * 3
    block_until(lambda: recorded() == {"/books/1", "/books/2", "/loan.json"})

    stricter = for_library({"method": "GET", "headers": ["X-A"]}, name="observe")
    difference = ask(policies, "policy", "diff", "-f", "-", text=stricter, code=1)
    assert [each["request"] for each in difference["newly_denied"]] == ["POST /loan.json"]
    assert {each["request"] for each in difference["uncertain"]} == {"GET /books/1", "GET /books/2"}

    generated = policies.cilia("policy", "generate", "--from-flows", "--workload", library.name)
    assert generated.returncode == 0, generated.stderr
    policies.apply(generated.stdout)
    policies.delete("shop/observe")
    assert statuses("GET /books/77?a=1", "POST /loan.json", "POST /loanxjson", "GET /admin") == [200, 200, 403, 403]
    block_until(lambda: "/admin" in recorded())
    assert [each["flows"] > 0 for each in ask(policies, "policy", "unused") if each["allows"]] == [True, True]

    policies.apply(for_library({"path": "/admin.*"}, name="admin", annotations={"cilia.io/shadow": "true"}))
    (shadow,) = ask(policies, "policy", "shadow")
    assert [each["request"] for each in shadow["diff"]["newly_allowed"]] == ["GET /admin"]
    assert statuses("GET /admin") == [403]
