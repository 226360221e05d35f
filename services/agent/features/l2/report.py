"""Decides whether this node's ARP and NDP replies reach the clients of an address. No I/O."""

from collections.abc import Container, Sequence
from typing import NamedTuple

from services.agent.base.address import parse_packed
from services.agent.base.datapath.loader.uplinks import Segment
from services.agent.features.announced_addresses import AddressReport


class LinkState(NamedTuple):
    """The addresses that the node may claim on a device, and those that it has won."""

    segment: Segment
    eligible: Container[bytes] = ()
    held: Container[bytes] = ()
    problem: str = ""


def report_address(address: str, links: Sequence[LinkState], report: AddressReport) -> None:
    """Add an address to the report. If devices have its subnet, only those devices count."""
    packed = parse_packed(address)
    if not (eligible := [each for each in links if packed in each.eligible]):
        return
    on_link = [each for each in links if each.segment.contains(address)]
    useful = [each for each in on_link or eligible if packed in each.eligible]
    if any(packed in each.held for each in useful):
        report.addresses.append(address)
        if on_link:
            report.on_link.append(address)
    elif problem := (max(each.problem for each in useful) if useful else _describe_unused(on_link[0].segment)):
        report.problems.setdefault(problem, []).append(address)


def _describe_unused(segment: Segment) -> str:
    place = "spec.interfaces of the L2 policy" if segment.is_uplink else "the agent's setting 'uplinks'"
    return f"the address is in a subnet of {segment.name}, so add {segment.name} to {place}"
