"""``cilia service pools``: the pools of LoadBalancer addresses, and how full they are."""

import argparse
from ipaddress import ip_address, summarize_address_range

from msgspec import Struct

from cilia.cli.commands.arguments import Parsers, add_output, command
from cilia.cli.commands.origins import with_origins
from cilia.cli.commands.output import inform
from cilia.cli.commands.session import with_session
from cilia.client.session import Session
from cilia.contracts.announcements import Condition
from cilia.contracts.loadbalancer import LOADBALANCER_GET, GetObjects
from cilia.contracts.service_objects import PoolSpec

MAX_SHOWN_COUNT = 1 << 32


class BalancerPool(Struct, frozen=True):
    """A row of ``cilia service pools``."""

    name: str
    blocks: tuple[str, ...]
    used: int
    free: int
    """Number of free addresses, capped at 2^32."""
    selector: str
    is_disabled: bool
    announces: bool
    document: str
    is_imported: bool
    conditions: tuple[Condition, ...] = ()


def add_subcommands(group: Parsers) -> None:
    """Add the subcommand."""
    summary = "list LoadBalancer address pools"
    add_output(
        command(group, "pools", with_session(show), summary, "  cilia service pools\n"), list[BalancerPool], "name"
    )


async def show(arguments: argparse.Namespace, session: Session) -> None:
    """Print the table of pools."""
    got = await session.call(LOADBALANCER_GET, GetObjects())
    pools = [
        _build_view(each.spec, each.document, got.used.get(each.spec.name, 0), got.conditions.get(each.spec.key, ()))
        for each in sorted(got.objects, key=lambda each: each.spec.name)
        if isinstance(each.spec, PoolSpec)
    ]
    if arguments.output.is_data:
        arguments.output.data(pools)
    else:
        columns = ("pool", "blocks", "used", "free", "announced", "services")
        shown = with_origins(columns, [(_format_row(each), each.is_imported) for each in pools])
        arguments.output.table(*shown, empty="no pools", extra=columns[4:])
        for text in (f"pool {pool.name}: {each.message}" for pool in pools for each in pool.conditions if each.message):
            inform(text)


def _build_view(spec: PoolSpec, document: str, used: int, conditions: tuple[Condition, ...]) -> BalancerPool:
    blocks, size = [], 0
    for first, last in spec.ranges:
        networks = [*summarize_address_range(ip_address(first), ip_address(last))]
        blocks.append(f"{first}-{last}" if networks[1:] else str(networks[0]))
        size += sum(each.num_addresses for each in networks)
    free = min(size - used, MAX_SHOWN_COUNT)
    return BalancerPool(
        spec.name,
        tuple(blocks),
        used,
        free,
        spec.selector,
        spec.is_disabled,
        spec.announces,
        document,
        spec.is_imported,
        conditions,
    )


def _format_row(pool: BalancerPool) -> tuple[object, ...]:
    free = "disabled" if pool.is_disabled else "plenty" if pool.free == MAX_SHOWN_COUNT else pool.free
    announced = "yes" if pool.announces else "no"  # a condition overrides it
    for each in pool.conditions:
        announced = each.reason.lower() if each.reason in ("Pending", "Conflict") else "yes" if each.status else "no"
    return pool.name, ",".join(pool.blocks), pool.used, free, announced, pool.selector or "all"
