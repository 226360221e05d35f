"""``cilia delete``: deletes policies, Services and pools, by name or as listed in files."""

import argparse
from collections.abc import Sequence
from functools import partial

from cilia.balancing.parse import KINDS as SERVICE_KINDS
from cilia.client.session import Session
from cilia.commands.arguments import Nouns, sole_command
from cilia.commands.objects.change import ObjectsReport, change_objects, refuse_policy_options
from cilia.commands.objects.files import read_objects
from cilia.commands.objects.stored import key_of, kind_of, read_stored, select_objects
from cilia.commands.output import note
from cilia.commands.policy.apply import add_delete_options, delete_named, run_traced, try_to_delete
from cilia.commands.policy.changes import is_dry
from cilia.contracts.loadbalancer import DeleteServices
from cilia.contracts.names import display_key
from cilia.errors import BadInput


def add_parser(nouns: Nouns) -> None:
    """Add the command."""
    examples = (
        "  cilia delete -f shop.yaml --ignore-not-found\n  cilia delete cnp shop/allow-web\n"
        "  cilia delete ippool public\n\nA name without a kind is the name of a policy.\n"
    )
    parser = sole_command(nouns, "delete", delete, examples)
    add_delete_options(parser, "Cilia objects")
    parser.set_defaults(result=parser.get_default("result") | ObjectsReport)


def delete(arguments: argparse.Namespace) -> int:
    """Delete objects, provided that all of them exist."""
    if not (arguments.names or arguments.files or arguments.selector.terms or arguments.all):
        raise BadInput("delete", "specify names, files with -f, or labels with -l")
    if arguments.kind and arguments.files:
        raise BadInput("delete", f"specify either the kind {arguments.kind} or files with -f, not both")
    objects = read_objects(arguments)
    keys, policies = [*objects.services], []
    for name in arguments.names:
        key = key_of(name, arguments.kind, arguments.namespace)
        if kind_of(key) in SERVICE_KINDS:
            keys.append(key)
        else:
            policies.append(name)
    arguments.names = [*policies, *objects.policies]
    kind, arguments.kind = arguments.kind, ""
    if not keys and (policies or not kind):
        return delete_named(arguments)
    refuse_policy_options(arguments, display_key(min(keys, default=kind)))
    return run_traced("delete", partial(_delete, keys, kind), arguments)


async def _delete(keys: Sequence[str], kind: str, arguments: argparse.Namespace, session: Session) -> int:
    stored = await read_stored(session, {*map(kind_of, keys)} or {kind})
    found = tuple(each.key for each in select_objects(arguments, stored, keys))
    trial = await try_to_delete(arguments, session) if arguments.names else None
    request = DeleteServices(found, session.person, arguments.message, is_dry(arguments)) if found else None
    if not (trial or request):
        note("nothing to change")
    return await change_objects(arguments, session, trial, request)
