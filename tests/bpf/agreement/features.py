"""Adds names, HTTP and TLS, authentication, Services, CIDR groups and audit to a random cluster."""

import json
from random import Random

from msgspec.structs import replace

from cilia.model.policy.language.enforcement import AUDIT, ENFORCEMENT, Enforcement
from cilia.model.policy.simulate.description import DescribedService, Description
from tests.bpf.agreement.draw import APPS, NAMESPACES, OUTSIDERS, PREFIXES, draw

ZONE = {"a.test": OUTSIDERS[0], "b.test": OUTSIDERS[3], "c.example": OUTSIDERS[3]}
PATTERNS = ("*", "*.test", "a.test", "c.example")
WEB_PORTS = (80, 443, 8080)
LAYER7 = (
    {"rules": {"http": [{}]}},
    {"rules": {"http": [{"path": "/public"}]}},
    {"serverNames": ["a.test"]},
    {"terminatingTLS": {"secret": {"namespace": "red", "name": "tls"}}},
)


def draw_mixture(pick: Random) -> Description:
    base = draw(pick)
    services = (
        DescribedService(name="pods", namespace=pick.choice(tuple(NAMESPACES)), selector={"app": pick.choice(APPS)}),
        DescribedService(name="outside", backends=tuple(pick.sample(OUTSIDERS, 2))),
    )
    policies = [*base.policies[-3:], _group(pick), *(_policy(pick, f"f{n}") for n in range(pick.randint(2, 6)))]
    return _with_audit(replace(base, services=services, policies=tuple(policies)), pick.random() < 0.15)


def draw_change(pick: Random, before: Description) -> Description:
    """Return a cluster after a random edit of its policies."""
    kept = [each for each in before.policies if each["kind"] == ENFORCEMENT or pick.random() < 0.8]
    added = [_policy(pick, f"g{number}") for number in range(2)]
    policies = (*(each for each in kept if each["metadata"]["name"] != "group"), _group(pick), *added)
    return _with_audit(replace(before, policies=policies), pick.random() < 0.15)


def _with_audit(description, audit):
    others = [each for each in description.policies if each["kind"] != ENFORCEMENT]
    default = json.loads(Enforcement(description.mode).document)
    known = next((each for each in description.policies if each["kind"] == ENFORCEMENT), default)
    return replace(description, policies=(*others, known | {"spec": known["spec"] | {"audit": audit}}))


def _group(pick):
    spec = {"externalCIDRs": pick.sample(PREFIXES[:5], 2)}
    return {"apiVersion": "cilium.io/v2", "kind": "CiliumCIDRGroup", "metadata": {"name": "group"}, "spec": spec}


def _policy(pick, name):
    spec = {"endpointSelector": pick.choice(({}, {"matchLabels": {"app": pick.choice(APPS)}}))}
    is_audited = pick.random() < 0.3
    for section, prefix in pick.sample((("egress", "to"), ("ingress", "from")), pick.randint(1, 2)):
        spec[section] = [_allow(pick, prefix) for _ in range(pick.randint(1, 3))]
        if section == "egress" and pick.random() < 0.7:
            ports = {"ports": [{"port": "53"}], "rules": {"dns": _patterns(pick)}}
            spec[section].append({"toEntities": [pick.choice(("all", "world"))], "toPorts": [ports]})
        if pick.random() < (0.8 if is_audited else 0.15):
            spec[f"{section}Deny"] = [_peers(pick, prefix) | pick.choice(({}, {"toPorts": [_ports(pick)]}))]
    if pick.random() < 0.3:
        spec["enableDefaultDeny"] = {"ingress": False, "egress": False}
    metadata = {"name": name, "annotations": {AUDIT: json.dumps(is_audited)}}
    return {"apiVersion": "cilium.io/v2", "kind": "CiliumClusterwideNetworkPolicy", "metadata": metadata, "spec": spec}


def _allow(pick, prefix):
    if prefix == "to" and pick.random() < 0.35:
        rule = {"toFQDNs": _patterns(pick)}
    else:
        (mode,) = pick.choices(("disabled", "required", "test-always-fail"), (15, 4, 1))
        rule = _peers(pick, prefix) | {"authentication": {"mode": mode}}
    ports = pick.choice((None, _ports(pick), _ports(pick) | pick.choice(LAYER7), _ports(pick) | pick.choice(LAYER7)))
    return rule | ({"toPorts": [ports]} if ports else {})


def _peers(pick, prefix):
    choices = [
        *({f"{prefix}Entities": [entity]} for entity in ("all", "world", "cluster")),
        {f"{prefix}Endpoints": [{"matchLabels": {"app": pick.choice(APPS)}}]},
        {f"{prefix}CIDRSet": [{"cidrGroupRef": "group"}]},
    ]
    if prefix == "to":
        choices.append({"toServices": [{"k8sService": {"serviceName": pick.choice(("pods", "outside"))}}]})
    return pick.choice(choices)


def _ports(pick):
    first = pick.choice(WEB_PORTS)
    return {"ports": [{"port": str(first), "protocol": "TCP"} | pick.choice(({}, {}, {"endPort": first + 400}))]}


def _patterns(pick):
    return [{"matchPattern": each} for each in pick.sample(PATTERNS, 2)]
