"""Decides whether a connection attempt of ``cilia connectivity test`` went as expected. No I/O.

The evidence is the client's result and the drops that nodes report.

A missing reply does not prove a denial, because a dead server or a wrong address looks the same. A
path counts as denied only if it worked just before and a node reports a policy drop.
"""

from collections.abc import Iterable
from typing import Final

from cilia.cli.commands.connectivity.paths import WEB_PORT, ProbePath
from cilia.contracts.flow_events import Flow
from cilia.contracts.names import display_key
from cilia.contracts.probes import Attempted, ProbeProtocol
from cilia.kernel.reach.applications import LOOKUP_DENIED, REQUEST_DENIED

POLICY_DENIED: Final = "policy-denied"


def find_drop(way: ProbePath, outcome: Attempted, drops: Iterable[Flow]) -> Flow | None:
    """Return the report that an attempt's packet was dropped, if there is one."""
    return next((flow for flow in drops if is_flow_of(way, outcome, flow)), None)


def is_flow_of(way: ProbePath, outcome: Attempted, flow: Flow) -> bool:
    """Return True if a flow event is about a packet that an attempt's client sent."""
    is_icmp = way.protocol is ProbeProtocol.ICMP
    if not is_icmp and flow.source_port != outcome.source_port:
        return False
    backends = way.destination.addresses if way.via else ()
    destinations = {(way.address, way.port), *((address, WEB_PORT[1]) for address in backends)}
    return (
        flow.protocol.startswith(way.protocol)
        and (not way.source.pod or flow.source in way.source.addresses)
        and (flow.destination, 0 if is_icmp else flow.destination_port) in destinations
    )


def is_refusal(outcome: Attempted) -> bool:
    """Return True if a DNS rule or an HTTP rule has answered in place of the server."""
    return outcome.reason in (LOOKUP_DENIED, REQUEST_DENIED)


def find_problem(*, passes: bool, passed_before: bool, outcome: Attempted, drop: Flow | None) -> str:
    """Return the problem with an attempt's outcome, or an empty string if it is as expected.

    Args:
        passes: The destination is expected to be reachable.
        passed_before: The destination was reachable in the previous step.
    """
    seen = f"the data plane dropped it: {describe_drop(drop)}" if drop else "no node reports a drop"
    if passes:
        return "" if outcome.reached else f"should pass, but {outcome.reason}; {seen}"
    if outcome.reached:
        return "should be denied, but passes"
    if is_refusal(outcome):
        return ""
    if drop is None or drop.reason != POLICY_DENIED:
        return f"should be denied by policy, but {outcome.reason}, and {seen}"
    return "" if passed_before else "is denied, but the result is inconclusive: it also failed in the previous step"


def describe_drop(drop: Flow) -> str:
    """Return why and where a packet was dropped."""
    side = f", {drop.direction}" if drop.direction else ""
    return f"{drop.reason} on {drop.node}{side}{f', by {display_key(drop.policy)}' if drop.policy else ''}"
