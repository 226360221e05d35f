"""``cilia delete``: deletes objects of any kind, by name or as listed in files."""

import argparse
import asyncio
from collections.abc import Mapping
from functools import partial

from cilia.cli.commands.arguments import Parsers, leaf_command
from cilia.cli.commands.objects.change import ObjectsReport, change_objects
from cilia.cli.commands.objects.clusters import ClusterObjects, Prepared, change_in_clusters
from cilia.cli.commands.objects.files import read_objects
from cilia.cli.commands.objects.stored import key_of
from cilia.cli.commands.objects.stores import STORES
from cilia.cli.commands.output import inform
from cilia.cli.commands.policy.apply import add_delete_options, delete_named, dry_run_delete, run_traced
from cilia.client.session import Session
from cilia.contracts.kinds import KINDS, kind_of, kinds_of
from cilia.runtime.errors import BadInput


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    examples = (
        "  cilia delete -f shop.yaml --ignore-not-found\n  cilia delete cnp shop/allow-web\n"
        "  cilia delete ippool public\n\nA name without a kind is the name of a policy.\n"
    )
    parser = leaf_command(commands, "delete", delete, examples)
    add_delete_options(parser, "Cilia objects")
    parser.set_defaults(result=parser.get_default("result") | ObjectsReport | list[ClusterObjects])


def delete(arguments: argparse.Namespace) -> int:
    """Delete objects, provided that all of them exist."""
    if not (arguments.names or arguments.files or arguments.selector.terms or arguments.all):
        raise BadInput("delete", "specify names, files with -f, or labels with -l")
    if arguments.kind and arguments.files:
        raise BadInput("delete", f"specify either the kind {arguments.kind} or files with -f, not both")
    names = {owner: [*found] for owner, found in read_objects(arguments).items()}
    for name in arguments.names:
        kind = KINDS.get(kind_of(key_of(name, arguments.kind, arguments.namespace)))
        names.setdefault(kind.owner if kind else "policy", []).append(name)
    if arguments.kind and not names:
        names[KINDS[arguments.kind].owner] = []
    if names.keys() <= {"policy"}:
        return delete_named(_narrow(arguments, "policy", names.get("policy", [])))
    if arguments.clusters:
        return asyncio.run(change_in_clusters(arguments, partial(_prepare, names, arguments)))
    return run_traced("delete", partial(_delete, names), arguments)


def _narrow(arguments: argparse.Namespace, owner: str, names: list[str]) -> argparse.Namespace:
    kind = arguments.kind if arguments.kind in kinds_of(owner) else ""
    return argparse.Namespace(**vars(arguments) | {"names": names, "kind": kind})


async def _delete(names: Mapping[str, list[str]], arguments: argparse.Namespace, session: Session) -> int:
    changes = {}
    for owner, own in names.items():
        if send := await STORES[owner].delete(_narrow(arguments, owner, own), session):
            changes[owner] = send
    if not changes:
        inform("nothing to change")
    return await change_objects(arguments, session, changes)


async def _prepare(names: Mapping[str, list[str]], arguments: argparse.Namespace, session: Session) -> Prepared:
    own = {owner: _narrow(arguments, owner, found) for owner, found in names.items()}
    policies = await dry_run_delete(own["policy"], session) if "policy" in own else None
    return Prepared(policies, await STORES["loadbalancer"].delete(own["loadbalancer"], session))
