"""Compares Cilia's verdicts and validation of real-world policies with other implementations'
results.

Each known difference is listed with its reason.
"""

import json
import re
from dataclasses import replace
from pathlib import Path
from zlib import crc32

import pytest
import yaml

from cilia.contracts.ids import Identity
from cilia.contracts.labels import workload
from cilia.manifests.errors import BadPolicy
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.events import EndpointsChanged, Event, IdentityPut, PolicyPut
from cilia.model.policy.engine.options import Options
from cilia.model.policy.engine.rules import Policy, PortRange
from cilia.model.policy.engine.selectors import ContainerPort
from cilia.model.policy.engine.verdict import StateLookup
from cilia.model.policy.language.parse import parse_policies
from tests.property.examples import examples
from tests.unit.model.policy.corpus import PROTOCOLS, Json, directory, identities_of, load, unknown_pods_of
from tests.unit.model.policy.forms import BothForms

REFUSED_CLUSTERS = ("port/hex", "port/octal", "port/range-reversed", "port/range-from-0", "port/named-with-end")

TYPE_0 = ("icmp-type-0",)

STRICTER = {
    "shape/empty-specs": "the object has no rules",
    "shape/unknown-field": "Cilium ignores a misspelt field",
    "port/hex": "Cilium reads 0x50 as port 80 or as a name, depending on its version",
    "port/octal": "Cilium reads 010 as 8 or 10, depending on its version",
    "port-egressDeny/range-reversed": "Cilium ignores an endPort below its port",
    "port/range-name": "Cilium ignores the endPort of a named port",
    "icmp/minus": "no ICMP type is negative",
    "l7/bad-host": "the host is not a valid regular expression",
    "l7/deny-with-rules": "Cilium ignores rules in a deny section",
    "services/bad-empty": "a service without name or selector",
}
SCHEMA_ONLY = {
    "entity/from/world-ipv4": "only Cilium's schema rejects the entity",
    "cidr/from/10.0.0.1": "only Cilium's schema rejects an address without a length",
    "cidr/from/2001:DB8::1": "only Cilium's schema rejects upper-case digits",
    "l7/none": "only Cilium's schema rejects empty rules",
}
"""Cilium's agent takes them, only its schema doesn't; they are harmless and clear."""
NUMBERS = {"port/number": 'a port may be 80 or "80", as in a NetworkPolicy'}
BEHIND_FLAGS = {
    "unit:TestL7RulesWithNodeSelector#2": "HTTP rules for nodes count as not enforced, and allow nothing",
    "peers/ingress/fromNodes": "nodes with labels always have identities by which they are selected",
    "port/proto-igmp": "Cilium accepts it if extended protocols are enabled",
}


def _with_every_type(policy: Policy) -> Policy:
    """Read ICMP type 0 as every type, as Cilium does."""

    def widen(port: object) -> object:
        return PortRange(1) if port == PortRange(1, 0, 0) else port

    specs = [
        replace(
            spec,
            rules=tuple(
                replace(rule, ports=rule.ports and tuple(map(widen, rule.ports)))  # type: ignore[arg-type]
                for rule in spec.rules
            ),
        )
        for spec in policy.specs
    ]
    return Policy(policy.key, tuple(specs))


def _differences(cluster: Json, probes: list[tuple[int, int]]) -> list[str]:
    subjects = frozenset(map(Identity, (4, 5, 8)))
    is_sampled = crc32(cluster["name"].encode()) % 10 < examples(1)  # all with CILIA_EXAMPLES=10
    engine = (BothForms if is_sampled else Engine)(
        Options(dual_stack=cluster["ipv6"], reserved_subjects=subjects, cluster="default")
    )
    texts = [json.dumps(policy) for policy in cluster["policies"]]
    parsed = [item.policy for text in texts for item in parse_policies(text)]
    engine.apply([*(PolicyPut(_with_every_type(policy)) for policy in parsed), *identities_of(cluster)])
    flows = [(Identity(peer), *probe) for peer in cluster["peers"] for probe in probes]
    found = []
    for number, subject in cluster["subjects"].items():
        state = StateLookup(
            engine.map_state(Identity(int(number))), unknown_pods_of(cluster).get, rows_of_set=engine.map_state
        )
        for direction in "ie":
            expected = subject.get(direction) or "A" * len(flows)
            for flow, letter in zip(flows, expected, strict=True):
                verdict = state.decide(flow[0], egress=direction == "e", protocol=flow[1], port=flow[2])
                ours = "A" if verdict.allowed else "D" if verdict.entry else "n"
                if ours != letter:
                    found.append(f"{cluster['name']} {number} {direction} {flow}: {ours} instead of {letter}")
    return found


@pytest.mark.parametrize("name", ["cilium-networkpolicy.json", "cilium-networkpolicy-edge.json"])
def test_verdicts_for_real_world_policies_match_cilium(name: str) -> None:
    data = load(name)
    probes = [(PROTOCOLS[protocol], port) for protocol, port in data["probes"]]
    judged = [item for item in data["clusters"] if not item["name"].startswith(REFUSED_CLUSTERS)]
    assert [line for cluster in judged for line in _differences(cluster, probes)] == []


def test_policy_that_cilium_misreads_is_rejected() -> None:
    for cluster in load("cilium-networkpolicy-edge.json")["clusters"]:
        if cluster["name"].startswith(REFUSED_CLUSTERS):
            with pytest.raises(BadPolicy, match=r"port|endPort|type"):
                parse_policies(json.dumps(cluster["policies"][0]))


def test_policy_validation_matches_cilium_except_listed_differences() -> None:
    ours, theirs = {}, {}
    for case in load("cilium-validation.json")["cases"]:
        ours[case["name"]] = _accepts(json.dumps(case["policy"]))
        theirs[case["name"]] = case["accepted"] and case["schema_ok"]
    differ = {name for name, accepted in ours.items() if accepted != theirs[name]}
    assert {name for name in differ if not ours[name]} == STRICTER.keys()
    assert {name for name in differ if ours[name]} == SCHEMA_ONLY.keys() | NUMBERS.keys() | BEHIND_FLAGS.keys()


def test_every_policy_difference_from_cilium_is_documented() -> None:
    page = (Path(__file__).parents[5] / "docs" / "internals" / "corpus.md").read_text()
    for effect, cases in (("refused", STRICTER), ("accepted", SCHEMA_ONLY | NUMBERS | BEHIND_FLAGS)):
        listed = re.findall(rf"^\| `([^`]+)` \| {effect} \| (.+) \|$", page, re.MULTILINE)
        assert dict(listed) == cases
    verdicts = re.findall(r"^\| `([^`]+)`, every cluster of that name \|", page, re.MULTILINE)
    assert sorted(verdicts) == sorted((*REFUSED_CLUSTERS, *TYPE_0))


def test_example_policy_validation_matches_cilium_schema() -> None:
    for case in load("schema-verdicts.json"):
        document = list(yaml.safe_load_all((directory() / case["file"]).read_text()))[case["doc"]]
        named_auth = case["file"].endswith("auth/auth.yaml")  # a field of 2023 that the schema's reader passes over
        assert _accepts(json.dumps(document)) == (case["ok"] and not named_auth), case["file"]


def test_example_policies_with_http_rules_or_server_names_are_enforced() -> None:
    texts = [path.read_text() for path in (directory() / "cilium-policies").rglob("*.yaml")]
    parsed = [each for text in texts if re.search(r"\s(http|serverNames):\s", text) for each in parse_policies(text)]
    assert {each.policy.has_layer7 for each in parsed} == {True}


def _accepts(text: str) -> bool:
    try:
        parse_policies(text, allow_unenforced=True)
    except BadPolicy:
        return False
    return True


def test_kubernetes_network_policy_test_cases_pass_at_every_step() -> None:
    for case in load("kubernetes-networkpolicy.json")["cases"]:
        for number, step in enumerate(case["steps"]):
            assert _kubernetes_differences(step) == [], (case["id"], case["description"], number)


def _kubernetes_differences(step: Json) -> list[str]:
    pods = {f"{pod['ns']}/{pod['name']}": pod for pod in step["pods"]}
    identities = {name: Identity(1000 + i) for i, name in enumerate(pods)}
    engine = Engine()
    engine.apply([event for name, pod in pods.items() for event in _pod(step, pod, identities[name])])
    kind = {"kind": "NetworkPolicy", "apiVersion": "networking.k8s.io/v1"}
    for policy in step["policies"]:
        engine.apply([PolicyPut(item.policy) for item in parse_policies(json.dumps({**kind, **policy}))])
    states = {
        name: StateLookup(engine.map_state(identity), rows_of_set=engine.map_state)
        for name, identity in identities.items()
    }
    found = []
    for probe, matrix in step["expected"].items():
        protocol, port = probe.split("/")
        for i, source in enumerate(step["order"]):
            for j, target in enumerate(step["order"]):
                if i == j or matrix["combined"][i][j] == "-":
                    continue
                flow = {"protocol": PROTOCOLS[protocol], "port": _number(pods[target], port)}
                out = states[source].decide(identities[target], egress=True, **flow).allowed
                into = states[target].decide(identities[source], egress=False, **flow).allowed
                ours = "".join(".X"[not allowed] for allowed in (into, out, into and out))
                if ours != "".join(matrix[side][i][j] for side in ("ingress", "egress", "combined")):
                    found.append(f"{probe} {source} -> {target}: {ours}")
    return found


def _pod(step: Json, pod: Json, identity: Identity) -> list[Event]:
    ports = frozenset(ContainerPort(port["name"], PROTOCOLS[port["protocol"]], port["port"]) for port in pod["ports"])
    labels = workload(pod["ns"], pod["labels"], step["namespaces"][pod["ns"]])
    return [IdentityPut(identity, labels), EndpointsChanged(identity, frozenset({pod["ip"]}), ports)]


def _number(pod: Json, port: str) -> int:
    return int(port) if port.isdigit() else next(item["port"] for item in pod["ports"] if item["name"] == port)
