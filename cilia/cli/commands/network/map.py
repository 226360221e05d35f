"""``cilia map``: BPF maps of a node and their contents."""

import argparse
import asyncio

from msgspec import Struct

from cilia.cli.commands.arguments import Parsers, add_group, add_node, add_output, command, parse_count
from cilia.cli.commands.network.identity import read_identities
from cilia.cli.commands.network.map_entries import Fields, NameLookup
from cilia.cli.commands.output import inform
from cilia.cli.commands.session import try_lookup, with_session
from cilia.client.formatting import format_bytes
from cilia.client.session import Session
from cilia.contracts.agent import AGENT_MAP_GET, AGENT_MAP_LIST, MapContents, MapQuery, MapSummary
from cilia.contracts.messages import Empty
from cilia.contracts.services import SERVICES
from cilia.contracts.tables import POLICIES, policy_cookie, policy_name

ESSENTIAL_FIELDS = 5
"""Number of leading fields of an entry that are shown even on a narrow terminal."""


class MapEntry(Struct, frozen=True):
    """A map entry: its raw key and value, and all fields in readable form."""

    key: Fields
    value: Fields
    decoded: Fields


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    group = add_group(commands, "map")
    summary = "list the BPF maps of a node and their usage"
    listing = command(group, "list", with_session(show_maps), summary, "  cilia map list --node node1\n")
    add_node(listing, "node name")
    add_output(listing, list[MapSummary], "name")
    summary = "show the entries of a map, or list the maps if no name is given"
    get = command(group, "get", with_session(show_entries), summary, "  cilia map get --node node1 cilia_ipcache\n")
    add_node(get, "node name")
    get.add_argument("name", nargs="?", metavar="NAME", help="map name, such as cilia_ipcache or ipcache")
    get.add_argument(
        "--limit", type=parse_count, default=1000, help="maximum number of entries to show (default %(default)s)"
    )
    add_output(get, list[MapEntry] | list[MapSummary], "name")


async def show_maps(arguments: argparse.Namespace, session: Session) -> None:
    """Print a node's maps."""
    maps = (await session.call_named_node(arguments.node, AGENT_MAP_LIST, Empty())).maps
    rows = ((each.name, each.kind, *_usage_cells(each), format_bytes(each.memory_bytes)) for each in maps)
    arguments.output.listing(maps, ("map", "kind", "entries", "max", "full", "memory"), rows, empty="no maps")


def _usage_cells(summary: MapSummary) -> tuple[object, ...]:
    if summary.entries < 0:
        return "-", "-", "-"
    can_fill = not summary.kind.endswith("array") or summary.name == "cilia_policy_slots"  # others never run out
    return summary.entries, summary.max_entries, f"{summary.entries / summary.max_entries:.1%}" if can_fill else "fixed"


async def show_entries(arguments: argparse.Namespace, session: Session) -> None:
    """Print a map's entries."""
    if not arguments.name:
        await show_maps(arguments, session)
        return
    query = MapQuery(f"cilia_{arguments.name.removeprefix('cilia_')}", arguments.limit)
    contents = await session.call_named_node(arguments.node, AGENT_MAP_GET, query)
    legend = await _read_legend(session, contents)
    entries = [MapEntry(key, value, legend.decode(query.name, key, value)) for key, value in contents.entries]
    if arguments.output.is_data:
        arguments.output.data(entries)
    else:
        columns = [*entries[0].decoded] if entries else []
        rows = [[*entry.decoded.values()] for entry in entries]
        extra = [column for column in columns[ESSENTIAL_FIELDS:] if column not in ("protocol", "deny", "audit")]
        arguments.output.table(columns, rows, empty=f"{query.name} is empty", extra=extra)
    if contents.truncated:
        inform(f"showing only the first {len(entries)} entries; raise --limit to see more")


async def _read_legend(session: Session, contents: MapContents) -> NameLookup:
    has_services = any(key.get("service") or value.get("service") for key, value in contents.entries)
    services = await try_lookup("Service names", session.read(SERVICES)) if has_services else None
    identities, policies = await asyncio.gather(
        try_lookup("identity labels", read_identities(session)),
        try_lookup("policy names", session.read(POLICIES)),
    )
    names = {
        int(each.identity): " ".join(
            filter(None, (each.cluster and f"{each.cluster}:", each.namespace, each.short_labels))
        )
        for each in (identities or {}).values()
    }
    cookies = {policy_cookie(key): policy_name(key) for key in policies or ()}
    return NameLookup(names, cookies, {each.id: name for name, each in (services or {}).items()})
