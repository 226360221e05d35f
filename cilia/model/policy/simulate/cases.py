"""Runs policy test cases against a cluster description, and measures their rule coverage."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from itertools import product

from msgspec import Struct

from cilia.contracts.explanations import Explained, RulePath
from cilia.contracts.http_requests import HttpRequest
from cilia.model.policy.explain.evaluation import Evaluator
from cilia.model.policy.explain.explanation import explain
from cilia.model.policy.explain.host_evaluation import host_rule_paths
from cilia.model.policy.explain.hosts import with_host_sides
from cilia.model.policy.explain.names import BadName, read_name
from cilia.model.policy.explain.packet import Packet, read_port, read_query
from cilia.model.policy.explain.request_input import BadRequest, read_request
from cilia.model.policy.simulate.cluster import DescribedCluster, DescribedEnd
from cilia.model.policy.simulate.description import BadDescription, Expectation, Expected


class Broken(Struct, frozen=True):
    """A flow whose verdict is not the expected one.

    ``explained`` has the reason. It is None if the destination lacks the named port.
    """

    case: str
    source: str
    destination: str
    port: str
    expected: Expected
    explained: Explained | None


@dataclass(frozen=True, slots=True)
class Results:
    """The results of a test run.

    Attributes:
        flows: The number of evaluated flows.
        rules: All rules of the policies.
        hit: The rules that decided at least one flow.
        notes: What the verdicts of passing cases assume or leave open.
    """

    flows: int
    broken: tuple[Broken, ...]
    rules: tuple[RulePath, ...]
    hit: frozenset[RulePath]
    notes: tuple[str, ...] = ()

    @property
    def missed(self) -> tuple[RulePath, ...]:
        """The rules that no test case covers."""
        return tuple(rule for rule in self.rules if rule not in self.hit)

    @property
    def coverage_percent(self) -> float:
        """The percentage of rules that the test cases cover."""
        return 100.0 * (1 - len(self.missed) / len(self.rules)) if self.rules else 100.0


def run_cases(cluster: DescribedCluster) -> Results:
    """Evaluate every flow of every test case.

    Raises:
        BadDescription, BadPort: A case has an unknown source or destination, or an invalid port.
    """
    flows, judge = 0, Evaluator(cluster.engine)
    broken: list[Broken] = []
    hit: set[RulePath] = set()
    notes: dict[str, None] = {}
    for number, case in enumerate(cluster.description.cases, 1):
        name = case.name or f"case {number}"
        names = tuple(read_name("fqdns", each) for each in case.fqdns)
        queries = [read_name("queries", each) for each in case.queries] or [""]
        for (source, destination, port), query in product(_case_flows(cluster, case), queries):
            flows += 1
            try:
                request = read_request(case.request, read_port(port)[1], query)
            except (BadRequest, BadName) as error:
                raise BadDescription(name, str(error)) from error
            explained = _explain(cluster, judge, source, destination, port, names=names, query=query, request=request)
            if explained is not None:
                hit |= {rule for side in (explained.egress, explained.ingress) for rule in side.rules}
                hit |= {step.path for step in (*explained.egress.tiers, *explained.ingress.tiers) if step.path}
            if explained is None or explained.allowed != (case.expect is Expected.ALLOWED):
                broken.append(Broken(name, source.name, destination.name, port, case.expect, explained))
            elif explained.assumption:
                notes[f"{name} assumes that {explained.assumption}"] = None
            elif explained.allowed and explained.is_proxied and not request:
                notes[f"{name} tests only a connection that has HTTP or TLS rules; add path or server_name"] = None
    rules = [*judge.rules]
    if cluster.description.host_firewall:
        rules += host_rule_paths(cluster.engine)
    elif cluster.engine.host_policies:
        notes[cluster.firewalls.otherwise] = None
    return Results(flows, tuple(broken), tuple(rules), frozenset(hit), tuple(notes))


def _case_flows(cluster: DescribedCluster, case: Expectation) -> Iterator[tuple[DescribedEnd, DescribedEnd, str]]:
    destinations = [peer for name in case.destinations for peer in _find(cluster, name, cluster.find_destination)]
    for name in case.sources:
        for source in _find(cluster, name, cluster.find):
            for destination in destinations:
                yield from ((source, destination, port) for port in case.ports if source != destination)


def _find(cluster: DescribedCluster, name: str, find_one: Callable[[str], DescribedEnd]) -> list[DescribedEnd]:
    """Return the parties that a name matches. ``shop/*`` matches all pods of a local namespace, and
    ``*/*/*`` all pods of remote clusters.
    """
    if "*" not in name:
        return [find_one(name)]
    near = (pod for pod in cluster.pods if (pod.count("/") == 2) == (name.count("/") == 2))
    found = [cluster.parties[pod] for pod in near if fnmatchcase(pod, name)]
    if not found:
        raise BadDescription(repr(name), "matches no pod of this cluster")
    return found


def _explain(
    cluster: DescribedCluster,
    evaluator: Evaluator,
    source: DescribedEnd,
    destination: DescribedEnd,
    port: str,
    *,
    names: tuple[str, ...],
    query: str,
    request: HttpRequest | None,
) -> Explained | None:
    name, protocol = read_port(port)
    number = destination.number(name, protocol)
    if number is None:
        return None
    peer, packet = cluster.flow_end(destination, source), Packet(protocol, number, read_query(query, protocol), request)
    flow = cluster.flow_end(source, destination), replace(peer, names=peer.names + names), packet
    return with_host_sides(explain(evaluator, *flow), cluster.engine, flow, cluster.firewalls)
