"""cilia.model.http.matching and Envoy agree on random rules and requests."""

import random
from collections import Counter

from cilia.contracts.explanations import RulePath
from cilia.contracts.http_requests import HttpRequest
from cilia.contracts.layer7 import HeaderMatch, HeaderMismatch, HttpRule, Layer7, Layer7Rule, SecretRef, Unmatched
from cilia.model.http.matching import Request, match_request, normalise_path
from cilia.model.http.paths import path_problem
from cilia.model.policy.explain.requests import evaluate_request, header_value
from tests.proxy.resources.certificates import CA, context, serving
from tests.proxy.resources.peers import status
from tests.proxy.resources.rig import SERVER, allow
from tests.proxy.resources.test_rules import values

NAMES = ("a.test", "B.test", "x.a.test", "other")
PIECES = (*"////..ab2e;?%\\", "..", "%2e", "%2E", "%61", "%32", "%25", "%3b")
SECRETS = {"ns/one": CA.issue("one"), "ns/two": CA.issue("two"), "ns/ca": CA.trust, "ns/token": {"value": b"2"}}


def random_http_rule(draw):
    def header():
        secret = draw.choice((None, None, SecretRef("ns", "token"), SecretRef("ns", "missing")))
        mismatch = draw.choice((*HeaderMismatch, *[HeaderMismatch.FAIL] * 5))
        return HeaderMatch(draw.choice(("X-A", "x-b")), draw.choice(("", "1", "1,2")), secret, mismatch)

    return HttpRule(
        draw.choice(("", "", "GET", "GET|POST", "(?i)p.*", "GE")),
        draw.choice(("", "", "/a", "/a.*", "^/[ab]/?$", r"/a(\?.*)?", "/ä?", r"/\pL")),
        draw.choice(("", "", "", "a.test", r".*\.test(:80)?", "b.test")),
        tuple(header() for _ in range(draw.choice((0, 0, 1, 2)))),
    )


def random_rule(draw):
    terminating = draw.choice((None, None, None, *map(context, ("one", "one", "two", "missing"))))
    names = tuple(draw.sample(("a.test", "*.test", "**.test", "b*.test", "*"), draw.choice((0, 0, 1, 2))))
    if names and not terminating:
        return Layer7Rule(server_names=names)
    http = tuple(random_http_rule(draw) for _ in range(draw.randint(not terminating, 3)))
    originating = draw.choice((None, None, None, *map(context, ("ca", "ca", "missing"))))
    return Layer7Rule(http=http, server_names=names, terminating=terminating, originating=originating)


def test_python_l7_matcher_and_envoy_agree_on_verdicts_and_tls(rig, port, server):
    draw, verdicts = random.Random(1), Counter()
    server.tls = serving(*NAMES, SERVER[4])
    for _ in range(60):
        unmatched = draw.choice((*Unmatched, *[Unmatched.DENY] * 5))
        policy = Layer7(tuple(random_rule(draw) for _ in range(draw.randint(1, 4))), unmatched)
        rig.apply(port, *policy.rules, unmatched=unmatched, secrets=SECRETS)
        for _ in range(25):
            name = draw.choice((*NAMES, "", *[None] * 5))
            fields = {
                "method": draw.choice(("GET", "GET", "HEAD", "POST", "LIST")),
                "path": draw.choice(("/", "/a", "/a?x", "/b/", "/b/../a", "/%61", "/a%2fb")),
                "host": draw.choice((*NAMES, "a.test:80")),
                "headers": [
                    (draw.choice(("x-a", "X-B")), draw.choice(("1", "2", ""))) for _ in range(draw.randint(0, 3))
                ],
            }
            match = match_request(policy, Request(**fields, server_name=name or "", tls=name is not None), SECRETS)
            passes = bool(match.rule) or (unmatched != Unmatched.DENY and not match.is_refused)
            assert (status(rig, port, name=name, **fields) == 200) == passes, (name, fields, match, policy)
            if passes and (match.is_inspected or match.terminating):
                assert server.was_encrypted == bool(match.originating)
            verdicts[passes] += 1
    assert min(verdicts[True], verdicts[False]) > 300


def test_python_l7_matcher_and_envoy_agree_on_header_changes(rig, port, server):
    draw, changed = random.Random(1), 0

    def header():
        return HeaderMatch(draw.choice("ab"), draw.choice("12"), mismatch=draw.choice(list(HeaderMismatch)))

    for _ in range(30):
        rules = [allow(path=draw.choice(("", "/a", "/[ab]")), headers=(header(), header())) for _ in range(3)]
        rig.apply(port, *rules, unmatched=Unmatched.ALLOW)
        for path in ("/a", "/b", "/c") * 3:
            sent = tuple((draw.choice("ab"), draw.choice("123")) for _ in range(draw.randint(0, 3)))
            assert status(rig, port, path, headers=sent) == 200
            placed = tuple((RulePath("", ""), each) for each in rules)
            model = evaluate_request(placed, HttpRequest(method="GET", path=path, headers=sent)).forwarded
            for name in "ab":
                assert ",".join(values(server.requests[-1], name)) == (header_value(model, name) or ""), (rules, sent)
            changed += model.headers != sent
    assert changed > 100


def test_python_l7_matcher_and_envoy_agree_on_path_normalisation(rig, port, server):
    rig.apply(port, allow(path="/.*"))
    draw = random.Random(1)
    paths = [path for code in range(33, 256) for path in (f"/a{chr(code)}", f"/?{chr(code)}", f"/a%{code - 33:02x}")]
    for path in paths + ["/" + "".join(draw.choices(PIECES, k=draw.randint(0, 10))) for _ in range(3000)]:
        seen = server.requests[-1].split()[1].decode() if status(rig, port, path) == 200 else None
        assert seen == (None if path_problem(path) else normalise_path(path)), path
