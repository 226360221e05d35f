"""Applies the rarely used fields of Hubble's FlowFilter, which agents do not evaluate. No I/O.

The server of Hubble's API checks these fields on each flow, in the form that the client would
receive.
"""

from collections.abc import Callable, Iterable, Iterator
from fnmatch import fnmatchcase
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from operator import attrgetter

from cilia.contracts.label_selectors import LabelSelector
from cilia.flows.hubble.expressions import compile_expression, compile_query
from cilia.flows.hubble.filters import read_each, selects_cluster
from cilia.flows.hubble.schema import Proto

Check = Callable[[Proto], bool]


def read_checks(given: Proto) -> Iterator[Check]:
    """Yield the checks for the fields that :func:`~.filters.read_filter` cannot express.

    Raises:
        BadInput: A field has an invalid value.
    """
    if given.uuid:
        yield lambda flow: flow.uuid in given.uuid
    yield from _endpoint_checks(given, "source")
    yield from _endpoint_checks(given, "destination")
    if given.encrypted:
        yield lambda flow: flow.IP.encrypted in given.encrypted
    if networks := read_each(given, "source_ip_xlated", lambda text: ip_network(text, strict=False)):
        yield lambda flow: _is_within(flow.IP.source_xlated, networks)
    if given.interface:
        yield lambda flow: any(_matches_interface(flow.interface, each) for each in given.interface)
    if patterns := read_each(given, "node_name", node_pattern):
        yield lambda flow: any(fnmatchcase(flow.node_name, each) for each in patterns)
    if selectors := read_each(given, "node_labels", LabelSelector.parse):
        yield lambda flow: any(each.selects(flow.node_labels) for each in selectors)
    if queries := read_each(given, "dns_query", compile_query):
        yield lambda flow: any(holds(flow) for holds in queries)
    if expressions := read_each(given.experimental, "cel_expression", compile_expression):
        yield lambda flow: any(holds(flow) for holds in expressions)


def node_pattern(text: str) -> str:
    """Return a pattern as ``cluster/node``, with ``*`` for an omitted part.

    Raises:
        ValueError: The pattern is empty, or has more than one slash.
    """
    cluster, _, node = text.rpartition("/")
    if not text or "/" in cluster:
        raise ValueError(f"{text!r} is not of the form [cluster/]node")
    return f"{cluster or '*'}/{node or '*'}"


def _endpoint_checks(given: Proto, side: str) -> Iterator[Check]:
    end = attrgetter(side)
    if clusters := getattr(given, f"{side}_cluster_name"):
        yield lambda flow: end(flow).cluster_name in clusters
    if selects_cluster(getattr(given, f"{side}_label")):
        selectors = read_each(given, f"{side}_label", LabelSelector.parse)
        yield lambda flow: any(each.selects(end(flow).labels) for each in selectors)
    workloads = getattr(given, f"{side}_workload")
    if any(each.kind for each in workloads):
        yield lambda flow: any(_is_workload(own, each) for own in end(flow).workloads for each in workloads)


def _is_within(address: str, networks: Iterable[IPv4Network | IPv6Network]) -> bool:
    try:
        return bool(address) and any(ip_address(address) in each for each in networks)
    except ValueError:  # a node may send any text
        return False


def _is_workload(workload: Proto, wanted: Proto) -> bool:
    """Compare name and kind. A workload of unknown kind is compared by its name alone."""
    if wanted.name and not workload.kind:
        return bool(wanted.name == workload.name)
    return wanted.name in ("", workload.name) and wanted.kind in ("", workload.kind)


def _matches_interface(interface: Proto, wanted: Proto) -> bool:
    return wanted.index in (0, interface.index) and wanted.name in ("", interface.name)
