"""Parses flow filters in the syntax of Hubble's CLI.

Different options are combined with AND, and repeated values of one option with OR. ``--not`` before
an option excludes the flows that it matches. The CLI and the web page share this syntax.
"""

import argparse
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from ipaddress import ip_network
from typing import Any, Final, NamedTuple, TypeVar

from msgspec.structs import replace

from cilia.client.values import parse_namespace, parse_selector
from cilia.contracts.direction import Direction
from cilia.contracts.flow_direction import ALL_KINDS
from cilia.contracts.flow_events import LAYERS, TCP_FLAGS, FlowFilter, FlowKind, FlowVerdict, ObserveFlows, PeerFilter
from cilia.contracts.ids import NodeName
from cilia.contracts.labels import CLUSTER, NAMESPACE, cluster_label
from cilia.contracts.names import LABEL_IN_WORDS, is_label, suggest
from cilia.contracts.protocols import protocol_number
from cilia.flows.conditions import compile_flow_condition
from cilia.flows.hubble.reasons import DROP_REASONS, REASON_NUMBERS
from cilia.flows.selection import name_pattern
from cilia.model.http.flow_conditions import condition
from cilia.runtime.errors import BadInput

T = TypeVar("T")
VERDICTS: Final = {each.value: each for each in FlowVerdict} | {
    "allowed": FlowVerdict.FORWARDED,
    "denied": FlowVerdict.DROPPED,
    "audited": FlowVerdict.AUDIT,
}
TYPES: Final = {each.value: each for each in FlowKind} | {"policy-verdict": FlowKind.VERDICT, "l7": None}
L7_FLOWS: Final = FlowFilter(headers=LAYERS)
FAILURES: Final = (
    FlowFilter(headers=("http-status=4+", "http-status=5+", "dns-rcode=ERROR")),
    FlowFilter(headers=LAYERS, verdicts=(FlowVerdict.DROPPED,)),
)
L7_OPTIONS: Final = (
    ("dns-query", "NAME", "DNS lookups of a name or pattern"),
    ("dns-rcode", "CODE", "DNS answers with a code, such as NXDOMAIN, or any ERROR"),
    ("http-status", "CODE", "HTTP responses with a status, such as 404 or 5+"),
    ("http-method", "METHOD", "HTTP flows with a method, such as GET"),
    ("http-path", "REGEX", "HTTP flows whose path matches a regular expression"),
    ("http-url", "REGEX", "HTTP flows whose URL matches a regular expression"),
    ("http-header", "HEADER", "HTTP requests with a logged header, as name:value"),
)
TCP_FLAG_BITS: Final = {name.lower(): 1 << bit for bit, name in enumerate(TCP_FLAGS)}
FAMILIES: Final = {"4": 4, "v4": 4, "6": 6, "v6": 6}
REASONS: Final = {
    name.lower().replace("_", "-"): ours
    for ours, number in REASON_NUMBERS.items()
    for name in (ours, DROP_REASONS.get(number, ours))
}
"""Drop reason in Cilia's or Hubble's spelling -> Cilia's spelling."""
ENTITIES: Final = ("world", "host", "remote-node", "kube-apiserver", "unassigned")
_IDENTITIES: Final = (*ENTITIES, "ingress")
"""Elsewhere, ``ingress`` may be the name of a pod or a namespace."""
RECORDS_SECONDS: Final = 1.0
NAME_FILTERS: Final = ("pod", "workload", "endpoint")
"""Filters whose values may be ``cluster/namespace/name``."""
THIS_CLUSTER: Final = "."
LOCAL_SELECTOR: Final = f"!k8s:{CLUSTER}"
"""Label selector for peers that do not belong to a remote cluster."""
SIDE_PREFIXES: Final = {"either": "--", "source": "--from-", "destination": "--to-"}


class Term(NamedTuple):
    """One filter option and its value.

    Attributes:
        subject: The option's name without ``--``, ``--from-`` or ``--to-``, such as ``pod``.
        side: ``source``, ``destination`` or ``either``; empty if the option is not about a peer.
    """

    subject: str
    side: str
    text: str
    is_negated: bool = False

    @property
    def option(self) -> str:
        """The option's name on the command line."""
        return SIDE_PREFIXES.get(self.side, "--") + self.subject


def _choose(choices: Mapping[str, T], text: str) -> T:
    if text.lower() not in choices:
        raise ValueError(f"{text!r} is not one of {', '.join(choices)}{suggest(text, choices)}")
    return choices[text.lower()]


def _parse_number(text: str, maximum: int) -> int:
    if not text.isdecimal() or int(text) > maximum:
        raise ValueError(f"{text!r} is not a number from 0 to {maximum}")
    return int(text)


def _parse_protocol(text: str) -> int:
    return protocol_number("icmp" if text.lower() == "icmpv4" else text)


def read_peers(term: Term, namespaces: Sequence[str]) -> list[PeerFilter]:
    """Return the peer filters of a term, which are ORed.

    A name without a namespace matches in each of ``namespaces``.
    """
    text = term.text
    if term.subject in NAME_FILTERS and text.count("/") == 2:
        cluster, _, own = text.partition("/")
        return [replace(peer, labels=_of_cluster(cluster)) for peer in read_peers(term._replace(text=own), namespaces)]
    names = (text,) if "/" in text else tuple(f"{namespace}/{text}" for namespace in namespaces)
    name_prefixes = tuple(f"{name.removesuffix('*')}*" for name in names)
    match term.subject:
        case "pod":
            return [PeerFilter(pods=name_prefixes)]
        case "service":
            return [PeerFilter(services=name_prefixes)]
        case "namespace":
            return [PeerFilter(pods=(f"{parse_namespace(text)}/*",))]
        case "workload":
            return [PeerFilter(workloads=names)]
        case "label":
            parse_selector(text)
            return [PeerFilter(labels=(text,))]
        case "cluster":
            return [
                PeerFilter(labels=_of_cluster(text) if text != THIS_CLUSTER else (f"k8s:{NAMESPACE},{LOCAL_SELECTOR}",))
            ]
        case "fqdn":
            return [PeerFilter(names=(name_pattern(text),))]
        case "ip":
            return [PeerFilter(prefixes=(str(ip_network(text, strict=False)),))]
        case "port":
            return [PeerFilter(ports=(_parse_number(text.partition("/")[0], 65_535),))]
        case "identity" if text.isdecimal():
            return [PeerFilter(identities=(int(text),))]
    if term.subject == "identity" or text in ENTITIES:
        return [PeerFilter(labels=(_choose({each: f"reserved:{each}" for each in _IDENTITIES}, text),))]
    with suppress(ValueError):
        return read_peers(term._replace(subject="ip"), namespaces)
    return [PeerFilter(pods=names, labels=(LOCAL_SELECTOR,)), PeerFilter(workloads=names, labels=(LOCAL_SELECTOR,))]


def _of_cluster(name: str) -> tuple[str]:
    if name == THIS_CLUSTER:
        return (LOCAL_SELECTOR,)
    if not is_label(name):
        raise ValueError(f"{name!r}: a cluster name must be {LABEL_IN_WORDS}")
    return (cluster_label(name),)


def localize_term(term: Term, cluster: str) -> Term:
    """Replace the local cluster's name in a term by :data:`THIS_CLUSTER`.

    This is needed because flows name only remote clusters.
    """
    first, slash, rest = term.text.partition("/")
    names_cluster = term.subject == "cluster" or (term.subject in NAME_FILTERS and "/" in rest)
    return term._replace(text=THIS_CLUSTER + slash + rest) if names_cluster and first == cluster else term


def side_filter(side: str, peer: PeerFilter, protocols: tuple[int, ...] = ()) -> FlowFilter:
    """Return the filter for flows whose source, destination or either end matches ``peer``."""
    return replace(FlowFilter(protocols=protocols), **{side: peer})


def _condition_filter(text: str) -> FlowFilter:
    compile_flow_condition(text)
    return FlowFilter(headers=(text,))


def read_term(term: Term, namespaces: Sequence[str] = ("default",)) -> list[FlowFilter]:
    """Return the flow filters of a term, which are ORed.

    Raises:
        ValueError, argparse.ArgumentTypeError: The term's value is invalid.
    """
    values = term.text.split(",")
    match term.subject:
        case "verdict":
            return [FlowFilter(verdicts=tuple(_choose(VERDICTS, each) for each in values))]
        case "type":
            kinds = tuple(filter(None, (_choose(TYPES, each) for each in values)))
            has_denials = FlowKind.VERDICT in kinds and not term.is_negated  # a denial is also a drop
            evaluated = [FlowFilter(direction=each) for each in Direction if has_denials]
            return [FlowFilter(kinds=kinds)] * bool(kinds) + evaluated + [L7_FLOWS] * (len(kinds) < len(values))
        case "protocol":
            numbers = tuple(_parse_protocol(each) for each in values if each.lower() not in LAYERS)
            layers = tuple(each for each in map(str.lower, values) if each in LAYERS)
            return [FlowFilter(protocols=numbers)] * bool(numbers) + [FlowFilter(headers=layers)] * bool(layers)
        case "http-status" | "http-method":
            return [FlowFilter(headers=tuple(condition(term.subject, each) for each in values))]
        case "http-path" | "http-url" | "http-header":
            return [FlowFilter(headers=(condition(term.subject, term.text),))]
        case "policy" | "dns-rcode":
            return [_condition_filter(f"{term.subject}={each}") for each in values]
        case "failed":
            return [*FAILURES]
        case "dns-query":
            return [FlowFilter(queries=(name_pattern(term.text),))]
        case "traffic-direction":
            return [FlowFilter(kinds=ALL_KINDS, direction=_choose({each.value: each for each in Direction}, term.text))]
        case "node":
            return [FlowFilter(nodes=(term.text,))]
        case "tcp-flags":
            return [FlowFilter(tcp_flags=(sum({_choose(TCP_FLAG_BITS, each) for each in values}),))]
        case "drop-reason-desc":
            return [FlowFilter(reasons=tuple(_choose(REASONS, each.replace("_", "-")) for each in values))]
        case "ip-version":
            return [FlowFilter(families=(_choose(FAMILIES, term.text),))]
        case "reply":
            return [FlowFilter(is_reply=True)]
    protocols = tuple(map(_parse_protocol, term.text.split("/")[1:])) if term.subject == "port" else ()
    return [side_filter(term.side, peer, protocols) for peer in read_peers(term, namespaces)]


class _AddTerm(argparse.Action):
    """Validates a filter option and appends it to ``terms``. ``const`` is the term's template."""

    def __call__(self, parser: Any, namespace: argparse.Namespace, value: Any, option_string: Any = None) -> None:
        term = self.const._replace(text=value or self.const.text, is_negated=namespace.negates)
        try:
            read_term(term)
        except (ValueError, argparse.ArgumentTypeError) as error:
            raise argparse.ArgumentError(self, str(error)) from None
        namespace.terms, namespace.negates = [*namespace.terms, term], False


def add_filter_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that filter flows."""
    group = parser.add_argument_group(
        "filters", "A flow must match all filters. A repeated filter matches any of its values."
    )
    group.add_argument("--not", dest="negates", action="store_true", help="exclude flows that match the next filter")
    add = partial(group.add_argument, dest="terms", default=[], action=_AddTerm)
    _add_peer_filters(add)
    _add_packet_filters(add)
    group.add_argument("-A", "--all-namespaces", action="store_true", help="all namespaces (same as omitting -n)")


def _add_peer_filters(add: Callable[..., object]) -> None:
    def add_sides(subject: str, options: Sequence[str], value: str, summary: str) -> None:
        *either, source, destination = options
        add(*either, const=Term(subject, "either", ""), metavar=value, help=summary)
        for side, option in (("source", source), ("destination", destination)):
            add(option, const=Term(subject, side, ""), metavar=value, help=f"like {either[-1]}, but only as the {side}")

    for subject, short, value, summary in (
        ("pod", (), "NAME", "pods whose [namespace/]name has this prefix"),
        ("namespace", ("-n",), "NAME", "pods in this namespace"),
        ("label", ("-l",), "LABELS", "endpoints matching a selector: app=web,tier!=db"),
        ("workload", (), "NAME", "the pods of a workload"),
        ("service", (), "NAME", "Services whose [namespace/]name has this prefix"),
        ("ip", (), "CIDR", "an IP address or CIDR"),
        ("fqdn", (), "NAME", "external addresses by DNS name, such as '*.example.com'"),
        ("port", (), "PORT", "a port, such as 80 or 80/TCP"),
        ("identity", (), "ID", f"a numeric identity, or {', '.join(_IDENTITIES)}"),
    ):
        add_sides(subject, (*short, f"--{subject}", f"--from-{subject}", f"--to-{subject}"), value, summary)
    summary = "a pod, workload, address or entity, as shown in the output"
    add_sides("endpoint", ("--endpoint", "--from", "--to"), "NAME", summary)
    summary = f"pods of a mesh cluster; '{THIS_CLUSTER}' is the local cluster"
    add_sides("cluster", ("--peer-cluster", "--from-cluster", "--to-cluster"), "NAME", summary)


def _add_packet_filters(add: Callable[..., object]) -> None:
    def add_filter(subject: str, value: str, summary: str, *short: str) -> None:
        add(*short, f"--{subject}", const=Term(subject, "", ""), metavar=value, help=summary)

    add_filter("verdict", "VERDICT", "flows with this verdict: FORWARDED, DROPPED or AUDIT")
    add("--drops", const=Term("verdict", "", "dropped"), nargs=0, help="same as --verdict DROPPED")
    add("--audited", const=Term("verdict", "", "audit"), nargs=0, help="same as --verdict AUDIT")
    add("--failed", const=Term("failed", "", ""), nargs=0, help="HTTP 4xx and 5xx, DNS errors, and denied requests")
    add_filter("policy", "NAME", "flows that a policy, as [namespace/]name, allowed or denied")
    add_filter("type", "TYPE", "event type: policy-verdict, drop, trace, record or l7", "-t")
    add_filter("protocol", "NAME", "protocol, such as tcp, udp, icmp, icmpv6, dns, http or tls")
    for subject, value, summary in L7_OPTIONS:
        add_filter(subject, value, summary)
    add_filter("tcp-flags", "FLAGS", "packets with all of these TCP flags, such as SYN,ACK")
    add_filter("drop-reason-desc", "REASON", "drop reason, such as POLICY_DENIED")
    add_filter("ip-version", "4|6", "only this IP version")
    add_filter("traffic-direction", "SIDE", "direction: ingress or egress")
    add("--reply", const=Term("reply", "", ""), nargs=0, help="only reply packets")
    add("--node", "--node-name", const=Term("node", "", ""), metavar="NAME", help="flows that this node reported")


def term_values(terms: Iterable[Term], subject: str) -> list[str]:
    """Return the values of all terms with a subject, such as ``node``, that are not negated."""
    return [term.text for term in terms if term.subject == subject and not term.is_negated]


def namespaces_of(terms: Iterable[Term]) -> list[str]:
    """Return the namespaces in which to match names that have no namespace."""
    return term_values(terms, "namespace") or ["default"]


def wanted_flows(
    arguments: argparse.Namespace,
    cluster: str = "",
    read: Callable[[Term, Sequence[str]], list[FlowFilter]] = read_term,
) -> ObserveFlows:
    """Return the flow subscription for the parsed filter options.

    Args:
        cluster: Name of the local cluster.

    Raises:
        BadInput: No filter follows ``--not``, or ``--until`` conflicts with another option.
    """
    if arguments.negates:
        raise BadInput("--not", "must be followed by a filter")
    if arguments.until and (arguments.follow or arguments.until < arguments.since):
        raise BadInput("--until", "cannot be combined with --follow" if arguments.follow else "is before --since")
    groups, excluded = defaultdict[str, list[FlowFilter]](list), list[FlowFilter]()
    for term in (localize_term(each, cluster) for each in arguments.terms):
        (excluded if term.is_negated else groups[term.option]).extend(read(term, namespaces_of(arguments.terms)))
    first, *others = [*map(tuple, groups.values())] or [(FlowFilter(),)]
    nodes = tuple(map(NodeName, term_values(arguments.terms, "node")))
    types = ",".join(term_values(arguments.terms, "type")).lower().split(",")
    period = RECORDS_SECONDS if FlowKind.RECORD in types else 0.0
    return ObserveFlows(first, nodes, required=tuple(others), excluded=tuple(excluded), records_seconds=period)
