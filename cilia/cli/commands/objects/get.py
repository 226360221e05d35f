"""``cilia get``: lists objects of several kinds, or of a kind that has no command of its own."""

import argparse
import time
from collections.abc import Sequence, Set
from functools import partial

from cilia.cli.commands.arguments import Parsers, add_names, add_output, add_scope, add_selector, leaf_command
from cilia.cli.commands.grammar import ALIASES, KINDS, OBJECT_KINDS
from cilia.cli.commands.objects.files import read_objects
from cilia.cli.commands.objects.gateways import GATEWAY_COLUMNS, KINDS_WITH_STATUS, describe_objects
from cilia.cli.commands.objects.stored import Row, StoredObject, key_of, select_objects
from cilia.cli.commands.objects.stores import STORES
from cilia.cli.commands.policy.changes import as_yaml
from cilia.cli.commands.policy.files import add_file_options
from cilia.cli.commands.session import with_session
from cilia.client.formatting import format_age
from cilia.client.session import Session
from cilia.contracts.kinds import kind_of, kinds_of
from cilia.contracts.names import display_key, suggest
from cilia.runtime.errors import BadInput

_KINDS_HELP = (
    "all, policies, cnp, ccnp, netpol, ccg, services, endpointslices, ippools, gateways, httproutes, or a kind's name"
)


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    examples = (
        "  cilia get all\n  cilia get cnp,svc -n shop -o yaml\n  cilia get ippool public\n"
        "  cilia get -f shop.yaml\n  cilia get pods -n shop -o wide\n\n"
        "'cilia get COMMAND' is 'cilia COMMAND get', so it also lists nodes, endpoints and identities.\n"
    )
    parser = leaf_command(commands, "get", get, examples)
    parser.add_argument("kinds", nargs="?", default="", metavar="KINDS", help=f"{_KINDS_HELP}; comma-separated")
    add_names(parser, "name, or namespace/name")
    add_file_options(parser, required=False, things="Cilia objects")
    add_scope(parser)
    add_selector(parser)
    parser.add_argument("--ignore-not-found", action="store_true", help="ignore objects that do not exist")
    add_output(parser, StoredObject | list[StoredObject], "name")


def get(arguments: argparse.Namespace) -> int:
    """Print the objects that the command line or the files name."""
    if bool(arguments.kinds) == bool(arguments.files):
        raise BadInput("get", f"specify either files with -f, or a kind: nodes, endpoints, identities, {_KINDS_HELP}")
    kinds = {kind for word in arguments.kinds.split(",") for kind in _kinds_of(word)} if arguments.kinds else set()
    if arguments.names and len(kinds) > 1:
        raise BadInput(arguments.names[0], f"to get an object by name, specify a single kind, not {arguments.kinds!r}")
    objects = read_objects(arguments)
    named = (key_of(name, kind, arguments.namespace) for kind in kinds for name in arguments.names)
    keys = [*named, *(key for found in objects.values() for key in found)]
    return with_session(partial(_show_objects, {*map(kind_of, keys)} or kinds, keys))(arguments)


def _kinds_of(word: str) -> set[str]:
    alias = word.lower()
    if alias in OBJECT_KINDS:
        return {OBJECT_KINDS[alias]}
    if alias == "all":
        return {*OBJECT_KINDS.values()}
    if ALIASES.get(alias) == "policy":
        return {*KINDS.values()}
    if alias in ALIASES:
        raise BadInput(f"kind {word!r}", f"must be the only kind, directly after 'get'; use: cilia get {alias}")
    raise BadInput(f"kind {word!r}", f"unknown{suggest(word, [*OBJECT_KINDS, *ALIASES]) or f'; use {_KINDS_HELP}'}")


async def _show_objects(kinds: Set[str], keys: Sequence[str], arguments: argparse.Namespace, session: Session) -> None:
    stored: dict[str, Row] = {}
    for owner, store in STORES.items():
        if own := kinds & kinds_of(owner).keys():  # the other components may be down
            stored |= await store.read(session, own)
    found, output = select_objects(arguments, stored, keys), arguments.output
    if arguments.namespace and not keys and len(kinds) > 1:
        found = [each for each in found if each.namespace]
    is_one = len(arguments.names) == len(found) == 1
    if output.is_data:
        output.data(found[0] if is_one else found)
    elif is_one and output.form == "table":
        print(as_yaml(found[0].document), end="")
    elif found and kinds <= KINDS_WITH_STATUS and output.form != "name":
        cells = zip(map(_format_row, found), await describe_objects(session, found), strict=True)
        table = [(name, *more, *rest) for (name, *rest), more in cells]
        output.table(("object", *GATEWAY_COLUMNS, "author", "age"), table, empty="", extra=("author",))
    else:
        rows = [(each.key,) if output.form == "name" else _format_row(each) for each in found]
        output.table(("object", "author", "age"), rows, empty="no objects")


def _format_row(stored: StoredObject) -> tuple[str, ...]:
    age = format_age(time.time() - stored.applied_ns / 1e9) if stored.applied_ns else "-"
    return display_key(stored.key), stored.author or "-", age
