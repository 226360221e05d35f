"""Applies the rarely used fields of Hubble's FlowFilter, which agents do not evaluate. No I/O.

The server of Hubble's API checks these fields on each flow, in the form that the client would
receive.
"""

import json
import re
from collections.abc import Callable, Iterable, Iterator
from fnmatch import fnmatchcase
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from operator import attrgetter
from typing import Final

from cilia.contracts.label_selectors import LabelSelector
from cilia.flows.hubble.filters import read_each, selects_cluster
from cilia.flows.hubble.schema import POOL, Proto, message_class

Check = Callable[[Proto], bool]
MAX_LENGTH: Final = 1024
MAX_MACROS: Final = 2
"""Macros are limited because each can multiply a value's size. The runtime limits only loops."""
_MACRO_RE: Final = re.compile(r"\b(?:all|exists|exists_one|map|filter)\s*(?:\(|//)")
_GLOB_LIKE: Final = re.compile(r"(\^?)((?:[\w-]|\\\.|\.[*+]?)*)(\$?)", re.ASCII)
"""A regular expression that a shell pattern can express."""
_REGEX_TO_GLOB: Final = {r"\.": ".", ".": "?", ".*": "*", ".+": "?*"}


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


# Evaluates Hubble's flow filters in Common Expression Language (CEL), and its DNS query filters.
#
# CEL needs Google's runtime, which the optional ``cel`` extra installs (60 MB).


def compile_query(text: str) -> Callable[[Proto], bool]:
    """Return a test that searches a flow's DNS query for an RE2 expression.

    With Python's ``re``, a client's expression could take exponential time. Plain expressions
    therefore become shell patterns, and others go to the RE2 of the CEL runtime.

    Raises:
        ValueError: The expression is invalid, or needs a runtime that is not installed.
    """
    if len(text) <= MAX_LENGTH and (plain := _GLOB_LIKE.fullmatch(text)):
        body = re.sub(r"\\\.|\.[*+]?", lambda dot: _REGEX_TO_GLOB[dot[0]], plain[2])
        glob = f"{'' if plain[1] else '*'}{body}{'' if plain[3] else '*'}"
        return lambda flow: fnmatchcase(flow.l7.dns.query, glob)
    search = f"_flow.l7.dns.query.matches({json.dumps(text)})"
    if not compile_expression(f"{search} in [true, false]")(message_class("flow.Flow")()):
        raise ValueError(f"{text!r} is not a valid RE2 expression")
    return compile_expression(search)


def compile_expression(text: str) -> Callable[[Proto], bool]:
    """Compile an expression over ``_flow`` into a predicate. An evaluation error means no match.

    Raises:
        ValueError: The expression is invalid, too complex or not boolean, or the CEL runtime is not
            installed.
    """
    loops = len(_MACRO_RE.findall(text))
    if len(text) > MAX_LENGTH or loops > MAX_MACROS or (loops and "+" in text):
        raise ValueError(
            f"the CEL filter is too complex: use at most {MAX_LENGTH} characters "
            f"and {MAX_MACROS} macros such as exists(); do not combine + with a macro"
        )
    try:
        from cel_expr_python import cel
    except ImportError:
        raise ValueError(
            "CEL filters need Cilia's optional Python extra 'cel', which is not installed on this server"
        ) from None
    environment = cel.NewEnv(POOL, variables={"_flow": cel.Type("flow.Flow")}, container="flow")
    try:
        expression = environment.compile(text)
    except RuntimeError as error:
        raise ValueError(str(error)) from None
    if expression.return_type() != cel.Type.BOOL:
        raise ValueError(f"{text!r} is not a boolean expression")

    def holds(flow: Proto) -> bool:
        try:
            return expression.eval(data={"_flow": flow}).value() is True
        except RuntimeError:  # the iteration limit was exceeded
            return False

    return holds
