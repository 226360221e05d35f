"""``cilia ipam``: shows the usage of the pod address pools, and checks for double allocations."""

import argparse
from collections.abc import Iterable
from ipaddress import ip_address, ip_network

from msgspec import Struct

from cilia.cli.commands.arguments import Parsers, add_group, add_output, command
from cilia.cli.commands.output import inform
from cilia.cli.commands.session import with_session
from cilia.client.formatting import format_age
from cilia.client.session import Session
from cilia.contracts.ipam import IPAM_USAGE, PoolUsage
from cilia.contracts.messages import Empty
from cilia.contracts.tables import POOLS, Endpoint
from cilia.model.consistency import check_blocks, check_endpoints


class PoolView(Struct, frozen=True):
    """A row of ``cilia ipam show``. ``addresses`` is the number of addresses that pods use."""

    usage: PoolUsage
    addresses: int


class ContradictionView(Struct, frozen=True):
    """Address or block about which the tables contradict each other."""

    subject: str
    text: str


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    group = add_group(commands, "ipam")
    summary = "show the usage of each pool, and when it will be full"
    listing = command(group, "show", with_session(show_pools), summary, "  cilia ipam show\n", aliases=("list", "get"))
    add_output(listing, list[PoolView], "name")
    check = command(
        group,
        "check",
        with_session(check_tables),
        "check for addresses and blocks that are allocated twice; exit code 1 if there are any",
        "  cilia ipam check\n",
    )
    add_output(check, list[ContradictionView])


async def show_pools(arguments: argparse.Namespace, session: Session) -> None:
    """Print the pools and their usage."""
    usages = (await session.call(IPAM_USAGE, Empty())).pools
    pods = count_addresses(usages, await session.endpoints())
    rows = (
        (
            usage.name,
            ",".join(usage.pool.cidrs),
            f"{usage.granted}/{usage.blocks} of /{usage.pool.block_prefix}",
            pods[usage.name],
            forecast_exhaustion(usage),
            ",".join(usage.pool.reserved) or "-",
            ",".join(usage.pool.excluded) or "-",
        )
        for usage in usages
    )
    columns = ("pool", "network", "blocks", "pods", "full", "reserved", "excluded")
    views = [PoolView(usage, pods[usage.name]) for usage in usages]
    arguments.output.listing(views, columns, rows, empty="no pools", extra=columns[-2:])


def count_addresses(usages: Iterable[PoolUsage], endpoints: Iterable[Endpoint]) -> dict[str, int]:
    """Return how many pods have an address of each pool."""
    networks = [(usage.name, ip_network(cidr)) for usage in usages for cidr in usage.pool.cidrs]
    counts = {usage.name: 0 for usage in usages}
    for endpoint in endpoints:
        for address in map(ip_address, filter(None, (endpoint.ipv4, endpoint.ipv6))):
            for name, network in networks:
                counts[name] += address in network
    return counts


def forecast_exhaustion(usage: PoolUsage) -> str:
    """Describe when all blocks of a pool will be granted, at the rate of the last day."""
    if usage.granted >= usage.blocks:
        return "now"
    return f"in {format_age(usage.full_in_seconds)}" if usage.full_in_seconds else "-"


async def check_tables(arguments: argparse.Namespace, session: Session) -> int:
    """Compare the tables of pools, nodes and endpoints with each other."""
    pools, nodes, endpoints = await session.read(POOLS), await session.nodes(), await session.endpoints()
    found = [*check_blocks(pools, nodes), *check_endpoints(pools, nodes, endpoints)]
    if arguments.output.is_data:
        arguments.output.data([ContradictionView(*each) for each in found])
    elif found:
        arguments.output.table(("address", "problem"), found, empty="")
    else:
        inform(
            f"{len(endpoints)} endpoints and {len(nodes)} nodes: no address is duplicated or outside its node's blocks"
        )
    return 1 if found else 0
