"""Evaluates the rarely used fields of Hubble's FlowFilter in the relay instead of the agents.

The checks see a flow in the form that the client would receive. No I/O.
"""

from collections.abc import Callable, Iterator
from fnmatch import fnmatchcase

from cilia.contracts.label_selectors import LabelSelector
from cilia.hubble.expressions import compile_expression, compile_query
from cilia.hubble.filters import SIDES, read_each
from cilia.hubble.flows import POLICY_VERDICT
from cilia.hubble.schema import Proto

Check = Callable[[Proto], bool]


def read_checks(given: Proto) -> Iterator[Check]:
    """Yield what must hold of a flow besides :func:`~.filters.read_filter`.

    Raises:
        BadInput: Names a field, and a value of it that makes no sense.
    """
    if given.uuid:
        yield lambda flow: flow.uuid in given.uuid
    if given.source_cluster_name:
        yield lambda flow: flow.source.cluster_name in given.source_cluster_name
    if given.destination_cluster_name:
        yield lambda flow: flow.destination.cluster_name in given.destination_cluster_name
    if set(given.traffic_direction) - SIDES.keys():
        yield lambda flow: flow.traffic_direction in given.traffic_direction
    if any(each.match_sub_type for each in given.event_type):
        yield lambda flow: any(_is_of_type(flow, each) for each in given.event_type)
    if given.interface:
        yield lambda flow: any(_is_at(flow.interface, each) for each in given.interface)
    if patterns := read_each(given, "node_name", node_pattern):
        yield lambda flow: any(fnmatchcase(flow.node_name, each) for each in patterns)
    if selectors := read_each(given, "node_labels", LabelSelector.parse):
        yield lambda flow: any(each.selects(flow.node_labels) for each in selectors)
    if queries := read_each(given, "dns_query", compile_query):
        yield lambda flow: any(holds(flow) for holds in queries)
    if expressions := read_each(given.experimental, "cel_expression", compile_expression):
        yield lambda flow: any(holds(flow) for holds in expressions)


def node_pattern(text: str) -> str:
    """Return ``cluster/node`` with wildcards, for a pattern that may leave either out.

    Raises:
        ValueError: It is none.
    """
    cluster, _, node = text.rpartition("/")
    if not text or "/" in cluster:
        raise ValueError(f"{text!r} is not of the form [cluster/]node")
    return f"{cluster or '*'}/{node or '*'}"


def _is_of_type(flow: Proto, wanted: Proto) -> bool:
    has_type = wanted.type in (0, flow.event_type.type) or (wanted.type == POLICY_VERDICT and flow.traffic_direction)
    return bool(has_type) and (not wanted.match_sub_type or wanted.sub_type == flow.event_type.sub_type)


def _is_at(interface: Proto, wanted: Proto) -> bool:
    return wanted.index in (0, interface.index) and wanted.name in ("", interface.name)
