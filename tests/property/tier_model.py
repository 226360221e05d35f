"""Random ClusterNetworkPolicies, and a first-match interpreter of their manifests.

The interpreter shares nothing with the parser or the merge of tiers. It tries both outcomes of an
uncertain match, and lets a flow pass only if both do. Ordinary policies are matched rule by rule.
"""

from dataclasses import dataclass
from ipaddress import ip_address, ip_network

from msgspec.structs import replace

from cilia.model.dns.patterns import matches
from cilia.model.policy.engine.options import Mode
from cilia.model.policy.engine.rules import Clusters, NamedPort
from cilia.model.policy.engine.selectors import Peer, selects
from cilia.model.policy.engine.unknown_pods import presume_denial
from cilia.model.policy.language.enforcement import AUDIT
from laboratory.cluster_policies import ALL_PODS, cluster_policy

PROTOCOLS = {"tcp": 6, "udp": 17, "sctp": 132}
PORTS = (22, 53, 53, 80, 81, 443, 443, 1024, 8080)
NETWORKS = (
    *("0.0.0.0/0", "0.0.0.0/0", "::/0", "10.0.0.0/8", "10.1.0.8/29", "10.1.0.12/32", "192.168.0.0/16"),
    *("198.51.100.0/24", "198.51.100.128/25", "203.0.113.0/24", "10.3.0.10/31", "fd00::/64", "fd00::/126"),
)
NO, MAYBE, YES = range(3)


def add_tiers(pick, description):
    """Return a cluster with some more random policies, and with half of its other policies."""
    kept = [each for each in description.policies if "NetworkPolicy" not in each["kind"] or pick.random() < 0.5]
    added = [
        cluster_policy(
            f"t{number}",
            tier=pick.choice(("Admin", "Baseline")),
            priority=pick.randint(0, 2),
            subject=pick.choice((ALL_PODS, ALL_PODS, _pods(pick))),
            ingress=[_rule(pick, "from") for _ in range(pick.randint(0, 3))],
            egress=[_rule(pick, "to") for _ in range(pick.randint(1, 4))],
        )
        for number in range(pick.randint(1, 5))
    ]
    for each in added:
        each["metadata"]["annotations"] = {AUDIT: "true"} if pick.random() < 0.15 else {}
    return replace(description, policies=(*kept, *added))


def _selector(pick, key, values):
    operator = pick.choice(("In", "In", "NotIn", "DoesNotExist"))
    expression = {"key": key, "operator": operator} | ({"values": [pick.choice(values)]} if "In" in operator else {})
    return pick.choice(({}, {"matchExpressions": [expression]}))


def _pods(pick):
    namespaces, pods = _selector(pick, "team", "ab"), _selector(pick, "app", ("web", "db"))
    return pick.choice(({"namespaces": namespaces}, {"pods": {"namespaceSelector": namespaces, "podSelector": pods}}))


def _rule(pick, field):
    action, peers = pick.choice(("Accept", "Deny", "Pass")), [_pods(pick), _pods(pick)]
    protocols = [_protocol(pick), _protocol(pick)]
    if field == "to" and pick.random() < 0.7:
        peers[1:] = [
            {"networks": sorted(set(pick.sample(NETWORKS, 2)))},
            {"networks": ["0.0.0.0/0", "::/0"][: pick.randint(1, 2)]},
            {"nodes": _selector(pick, "kubernetes.io/os", ("linux", "windows"))},
            *({"domainNames": [each]} for each in ("b.test", "a.test", "c.example") if action == "Accept"),
        ]
    else:
        protocols.append({"destinationNamedPort": pick.choice(("http", "sql"))})
    rule = {"action": action, field: pick.sample(peers, pick.randint(1, 2))}
    return rule | ({"protocols": pick.sample(protocols, pick.randint(1, 2))} if pick.random() < 0.6 else {})


def _protocol(pick):
    start, end = sorted(pick.sample(PORTS, 2))
    port = {"range": {"start": start, "end": end}} if start < end and pick.random() < 0.5 else {"number": start}
    return {pick.choice(("tcp", "tcp", "udp", "sctp")): {"destinationPort": port}}


@dataclass(frozen=True)
class Party:
    """``kind`` is pod, node, host or external.

    A local pod has the addresses of its whole identity, and a remote pod those of its cluster.
    """

    kind: str
    peer: Peer
    addresses: tuple = ()
    labels: dict | None = None
    namespace: dict | None = None
    names: tuple = ()


@dataclass(frozen=True)
class Flow:
    """A connection, or a DNS query, as one subject's policies see it."""

    world: object
    subject: Party
    other: Party
    egress: bool
    protocol: int
    port: int
    query: str = ""
    ip_version: int = 4

    def teaches_names(self):
        rules = self._rules("Admin"), self._rules("Baseline")
        if self.world.engine.mode is Mode.NEVER or "domainNames" not in str(rules):
            return False
        dns = [{each: {"destinationPort": {"number": 53}}} for each in ("tcp", "udp")]
        return self.other.kind == "host" or any(
            self._singles_out(peer)
            for rule in rules[0]
            if rule["action"] == "Accept" and any(each in dns for each in rule.get("protocols", ()))
            if not {"0.0.0.0/0", "::/0"} <= {text for peer in rule["to"] for text in peer.get("networks", ())}
            for peer in rule["to"]
        )

    def _singles_out(self, peer):
        ((kind, value),) = peer.items()
        if kind == "networks":
            narrow = [each for each in value if not each.endswith("/0")]
            return self.other.kind != "pod" and self._selects({kind: narrow}, self.other) == YES
        is_specific = kind == "nodes" or "'In'" in str(value["namespaceSelector"] if kind == "pods" else value)
        return is_specific and self._selects(peer, self.other) == YES

    def passes(self):
        engine = self.world.engine
        return engine.mode is Mode.NEVER or engine.audit or self._first_match(self._rules("Admin"), self._ordinary)

    def _rules(self, tier):
        found = [each for each in self.world.description.policies if each["spec"].get("tier") == tier]
        return [
            rule
            for each in sorted(found, key=lambda each: (each["spec"]["priority"], each["metadata"]["name"]))
            if self._selects(each["spec"]["subject"], self.subject)
            for rule in each["spec"]["egress" if self.egress else "ingress"]
            if not (rule["action"] == "Deny" and each["metadata"]["annotations"])
        ]

    def _first_match(self, rules, next_tier):
        for rule in rules:
            peers = max(self._selects(each, self.other) for each in rule["to" if self.egress else "from"])
            if match := min(peers, max(map(self._has_port, rule.get("protocols", ())), default=YES)):
                passes = next_tier() if rule["action"] == "Pass" else rule["action"] == "Accept"
                if match == YES or not passes:
                    return passes
        return next_tier()

    def _selects(self, peer, party):
        ((kind, value),) = peer.items()
        if kind == "domainNames":
            return YES * any(name in value for name in party.names)
        if kind == "nodes":
            return YES * (party.kind in ("node", "host") and _has_labels(value, party.labels))
        if kind == "networks":
            addresses = [each for each in map(ip_address, party.addresses) if each.version == self.ip_version]
            inside = [[each in ip_network(text) for each in addresses] for text in value]
            has_all = {4: "0.0.0.0/0", 6: "::/0"}[self.ip_version] in value
            return YES if has_all else max((any(each) and 1 + all(each) for each in inside), default=NO)
        if party.kind != "pod" or (party.peer.cluster and self.world.engine.home.peers is Clusters.LOCAL):
            return NO
        namespace, labels = (value, {}) if kind == "namespaces" else (value["namespaceSelector"], value["podSelector"])
        if party.peer.is_unknown:
            return MAYBE if namespace or labels else YES
        return YES * (_has_labels(namespace, party.namespace) and _has_labels(labels, party.labels))

    def _has_port(self, protocol):
        ((kind, value),) = protocol.items()
        if kind == "destinationNamedPort":
            if self.egress and self.other.peer.is_unknown:
                return MAYBE * (self.protocol in PROTOCOLS.values())
            return YES * self._is_named(value)
        port = value["destinationPort"]
        start, end = (port["number"],) * 2 if "number" in port else port["range"].values()
        return YES * (PROTOCOLS[kind] == self.protocol and start <= self.port <= end)

    def _is_named(self, name):
        ports = (self.other if self.egress else self.subject).peer.ports
        return (name, self.protocol, self.port) in {(each.name, each.protocol, each.port) for each in ports}

    def _ordinary(self):
        engine = self.world.engine
        specs = [spec.enforced for _, spec in engine.specs_of(self.subject.peer.identity) if not spec.tier]
        rules = [rule for spec in specs for rule in spec.rules if rule.egress == self.egress]
        if self.other.peer.is_unknown:
            rules += [*filter(None, map(presume_denial, rules))]
        rules = [*filter(self._matches, rules)]
        if any(
            each.deny or (each.requires_authentication and self.other.kind not in ("pod", "host")) for each in rules
        ):
            return False
        if rules or (self.other.kind == "host" and not self.egress):
            return True
        if any(spec.isolates(self.egress) for spec in specs):
            return False
        return self._first_match(self._rules("Baseline"), lambda: engine.mode is Mode.DEFAULT)

    def _matches(self, rule):
        if rule.dns and self.query and not any(matches(each, self.query) for each in rule.dns):
            return False
        by_name = any(matches(each, name) for each in rule.fqdns for name in self.other.names)
        if not (by_name or rule.peers is None or any(selects(each, self.other.peer) for each in rule.peers)):
            return False
        return rule.ports is None or any(
            self._is_named(each.name) if isinstance(each, NamedPort) else each.first <= self.port <= each.last
            for each in rule.ports
            if each.protocol == self.protocol
        )


def _has_labels(selector, labels):
    return all(
        each["key"] not in labels
        if each["operator"] == "DoesNotExist"
        else (labels.get(each["key"]) in each["values"]) == (each["operator"] == "In")
        for each in selector.get("matchExpressions", ())
    )
