"""``cilia apply``: creates or updates the objects that files define."""

import argparse
import asyncio
from functools import partial

from cilia.cli.commands.arguments import Parsers, leaf_command
from cilia.cli.commands.kubernetes.choice import is_kubernetes
from cilia.cli.commands.objects.change import ObjectsReport, change_objects
from cilia.cli.commands.objects.clusters import ClusterObjects, Prepared, change_in_clusters
from cilia.cli.commands.objects.files import Objects, read_objects
from cilia.cli.commands.objects.stores import STORES
from cilia.cli.commands.objects.validate import print_objects
from cilia.cli.commands.output import warn
from cilia.cli.commands.policy.apply import add_apply_options, dry_run_store, run_traced, store_policies
from cilia.client.session import Session
from cilia.contracts.kinds import kind_of
from cilia.contracts.names import display_key
from cilia.contracts.service_objects import ServiceSpec
from cilia.runtime.errors import BadInput


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    examples = "  cilia apply -f shop.yaml --wait\n  cilia apply -f manifests/ -R --dry-run=server\n"
    parser = leaf_command(commands, "apply", apply, examples)
    add_apply_options(parser, "Cilia objects")
    parser.set_defaults(result=parser.get_default("result") | ObjectsReport | list[ClusterObjects])


def apply(arguments: argparse.Namespace) -> int:
    """Validate all files, then store their objects."""
    objects = read_objects(arguments, allow_unenforced=arguments.allow_unenforced)
    others = [key for owner in objects.keys() - {"policy"} for key in objects[owner]]
    if others and arguments.shadow:
        advice = "'cilia policy apply' takes only the policies"
        raise BadInput("--shadow", f"works only for policies, but the input has {display_key(min(others))}; {advice}")
    if arguments.dry_run == "client":
        return print_objects(arguments, objects)
    if not others:
        return store_policies(arguments, objects.get("policy", {}).values())
    if is_kubernetes(arguments) and ServiceSpec.kind in map(kind_of, others):
        warn(
            "Kubernetes and its DNS do not see Services that 'cilia apply' creates; "
            "to make them visible there, apply them with kubectl"
        )
    if arguments.clusters:
        return asyncio.run(change_in_clusters(arguments, partial(_prepare, objects, arguments)))
    return run_traced("apply", partial(_store_objects, objects), arguments)


async def _store_objects(objects: Objects, arguments: argparse.Namespace, session: Session) -> int:
    changes = {owner: STORES[owner].apply(arguments, session, found.values()) for owner, found in objects.items()}
    return await change_objects(arguments, session, changes)


async def _prepare(objects: Objects, arguments: argparse.Namespace, session: Session) -> Prepared:
    documents = [each.document for each in objects.get("policy", {}).values()]
    policies = await dry_run_store(arguments, documents, "apply", session) if documents else None
    return Prepared(policies, STORES["loadbalancer"].apply(arguments, session, objects["loadbalancer"].values()))
