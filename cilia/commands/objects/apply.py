"""``cilia apply``: creates or updates the objects that files define."""

import argparse
from functools import partial

from cilia.client.session import Session
from cilia.commands.arguments import Parsers, leaf_command
from cilia.commands.kubernetes.choice import is_kubernetes
from cilia.commands.objects.change import ObjectsReport, change_objects, refuse_policy_options
from cilia.commands.objects.files import Objects, read_objects
from cilia.commands.objects.stores import STORES
from cilia.commands.objects.validate import print_objects
from cilia.commands.output import warn
from cilia.commands.policy.apply import add_apply_options, run_traced, store_policies
from cilia.contracts.kinds import kind_of
from cilia.contracts.names import display_key
from cilia.contracts.service_objects import ServiceSpec


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    examples = "  cilia apply -f shop.yaml --wait\n  cilia apply -f manifests/ -R --dry-run=server\n"
    parser = leaf_command(commands, "apply", apply, examples)
    add_apply_options(parser, "Cilia objects")
    parser.set_defaults(result=parser.get_default("result") | ObjectsReport)


def apply(arguments: argparse.Namespace) -> int:
    """Validate all files, then store their objects."""
    objects = read_objects(arguments, allow_unenforced=arguments.allow_unenforced)
    others = [key for owner in objects.keys() - {"policy"} for key in objects[owner]]
    if others:
        refuse_policy_options(arguments, display_key(min(others)))
    if arguments.dry_run == "client":
        return print_objects(arguments, objects)
    if not others:
        return store_policies(arguments, objects.get("policy", {}).values())
    if is_kubernetes(arguments) and ServiceSpec.kind in map(kind_of, others):
        warn(
            "Kubernetes and its DNS do not see Services that 'cilia apply' creates; "
            "to make them visible there, apply them with kubectl"
        )
    return run_traced("apply", partial(_store_objects, objects), arguments)


async def _store_objects(objects: Objects, arguments: argparse.Namespace, session: Session) -> int:
    changes = {owner: STORES[owner].apply(arguments, session, found.values()) for owner, found in objects.items()}
    return await change_objects(arguments, session, changes)
