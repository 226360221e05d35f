"""``cilia apply``: creates or updates the policies, Services and pools that files define."""

import argparse
from functools import partial

from cilia.client.session import Session
from cilia.commands.arguments import Nouns, sole_command
from cilia.commands.kubernetes.choice import is_kubernetes
from cilia.commands.objects.change import ObjectsReport, change_objects, refuse_policy_options
from cilia.commands.objects.files import Objects, read_objects
from cilia.commands.objects.validate import print_objects
from cilia.commands.output import warn
from cilia.commands.policy.apply import add_apply_options, run_traced, store_policies, try_to_store
from cilia.commands.service.changes import request_to_apply
from cilia.contracts.names import display_key
from cilia.contracts.service_objects import ServiceSpec


def add_parser(nouns: Nouns) -> None:
    """Add the command."""
    examples = "  cilia apply -f shop.yaml --wait\n  cilia apply -f manifests/ -R --dry-run=server\n"
    parser = sole_command(nouns, "apply", apply, examples)
    add_apply_options(parser, "Cilia objects")
    parser.set_defaults(result=parser.get_default("result") | ObjectsReport)


def apply(arguments: argparse.Namespace) -> int:
    """Validate all files, then store their objects."""
    objects = read_objects(arguments, allow_unenforced=arguments.allow_unenforced)
    if objects.services:
        refuse_policy_options(arguments, display_key(min(objects.services)))
    if arguments.dry_run == "client":
        return print_objects(arguments, objects)
    if not objects.services:
        return store_policies(arguments, objects.policies.values())
    if is_kubernetes(arguments) and any(isinstance(each.spec, ServiceSpec) for each in objects.services.values()):
        warn(
            "Kubernetes and its DNS do not see Services that 'cilia apply' creates; "
            "to make them visible there, apply them with kubectl"
        )
    return run_traced("apply", partial(_store, objects), arguments)


async def _store(objects: Objects, arguments: argparse.Namespace, session: Session) -> int:
    documents = [each.document for each in objects.policies.values()]
    trial = await try_to_store(arguments, documents, "apply", session) if documents else None
    request = request_to_apply(arguments, session, objects.services.values())
    return await change_objects(arguments, session, trial, request)
