"""``cilia policy apply``, ``validate`` and ``delete``: store, check and remove policies."""

import argparse
import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from copy import copy
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from cilia.cli.commands.arguments import (
    Parsers,
    add_allow_unenforced,
    add_names,
    add_namespace,
    add_output,
    add_selector,
    command,
)
from cilia.cli.commands.output import say, warn
from cilia.cli.commands.policy.changes import (
    ChangeReport,
    add_change,
    describe_unenforced,
    is_dry_run,
    report_change,
    request_to_store,
    store,
)
from cilia.cli.commands.policy.clusters import ClusterChange, DryRun, add_clusters, change_clusters
from cilia.cli.commands.policy.files import add_file_options, read_policies
from cilia.cli.commands.policy.host_check import check_hosts
from cilia.cli.commands.policy.names import NAME_HELP, find_named, select_keys
from cilia.cli.commands.session import with_session
from cilia.client.formatting import count
from cilia.client.session import Session
from cilia.contracts.ids import Revision
from cilia.contracts.names import display_key
from cilia.contracts.origins import is_imported
from cilia.contracts.policies import (
    POLICY_APPLY,
    POLICY_DELETE,
    ChangeAction,
    DeletePolicies,
    PoliciesChanged,
    PolicyChange,
)
from cilia.contracts.tables import POLICIES, PolicyObject, policy_name
from cilia.model.policy.language.http_warnings import overlap_warnings
from cilia.model.policy.language.name_warnings import missing_dns_rules
from cilia.model.policy.language.parse import ParsedPolicy, put_in_shadow
from cilia.model.policy.language.warnings import policy_warnings
from cilia.runtime.diagnostics.telemetry import TelemetryConfig, open_telemetry, span
from cilia.runtime.errors import BadInput, Unknown


class ValidObject(Struct, frozen=True):
    """A valid policy or Service, as it would be stored."""

    key: str
    document: str
    unenforced: tuple[str, ...]


def add_subcommands(group: Parsers) -> None:
    """Add the subcommands."""
    apply = command(
        group,
        "apply",
        apply_policies,
        "create or update policies atomically",
        "  cilia policy apply -f policy.yaml --wait -m 'the shop gets a cache'\n"
        "  cilia policy apply -f examples/shop -R --dry-run=server\n"
        "  cilia policy apply -f policy.yaml --wait --clusters all\n"
        "  kubectl get cnp -o yaml | cilia policy apply -f -\n",
    )
    summary = "check policy files for errors; needs no cluster"
    check = command(group, "validate", validate, summary, "  cilia policy validate -f examples/shop -R\n")
    add_apply_options(apply, "policies")
    add_file_options(check, required=True)
    add_namespace(check)
    add_allow_unenforced(check)
    add_output(check, list[ValidObject], "name")
    examples = "  cilia policy delete shop/allow-web --wait\n  cilia policy delete -f examples/shop\n"
    add_delete_options(command(group, "delete", delete_policies, "delete policies atomically", examples), "policies")


def add_apply_options(parser: argparse.ArgumentParser, things: str) -> None:
    """Add the options that ``policy apply`` and ``apply`` share."""
    add_file_options(parser, required=True, things=things)
    add_namespace(parser)
    add_allow_unenforced(parser)
    summary = "apply in shadow mode: report the verdicts that the policies would give, without enforcing them"
    parser.add_argument("--shadow", action="store_true", help=summary)
    _add_change_options(parser, ChangeReport | list[ValidObject] | list[ClusterChange])


def add_delete_options(parser: argparse.ArgumentParser, things: str) -> None:
    """Add the options that ``policy delete`` and ``delete`` share."""
    add_names(parser, NAME_HELP)
    add_file_options(parser, required=False, things=things)
    add_namespace(parser)
    add_selector(parser)
    summary = "delete all policies, or all objects of the given kind, in the namespace"
    parser.add_argument("--all", action="store_true", help=summary)
    parser.add_argument("--ignore-not-found", action="store_true", help=f"ignore {things} that do not exist")
    _add_change_options(parser, ChangeReport | list[ClusterChange])


def _add_change_options(parser: argparse.ArgumentParser, result: object) -> None:
    add_change(parser, result)
    add_clusters(parser)
    summary = "send an OpenTelemetry trace of the change to this OTLP/HTTP collector"
    parser.add_argument("--otlp", metavar="URL", default="", help=summary)


def validate(arguments: argparse.Namespace) -> int:
    """Validate the policy files, and list their policies if all are valid."""
    policies = read_policies(arguments, allow_unenforced=arguments.allow_unenforced).values()
    return print_valid(arguments, check_policies(policies))


def check_policies(policies: Collection[ParsedPolicy]) -> list[ValidObject]:
    """Print the warnings about valid policies, and return the policies for :func:`print_valid`."""
    overlaps = overlap_warnings(each.policy for each in policies)
    for each in policies:
        for text in policy_warnings(each.kind, each.document) + overlaps.get(each.key, ()):
            warn(f"{policy_name(each.key)}: {text}")
    for key, text in missing_dns_rules(each.policy for each in policies).items():
        warn(f"{policy_name(key)}: {text}")
    return [ValidObject(each.key, each.document, each.unenforced) for each in policies]


def print_valid(arguments: argparse.Namespace, objects: Sequence[ValidObject]) -> int:
    """Print objects that were read without an error. Returns the exit code."""
    if arguments.output.is_data:
        arguments.output.data(objects)
        return 0
    for each in objects:
        say(each.key if arguments.output.form == "name" else f"valid     {display_key(each.key)}")
        for text in describe_unenforced(each.key, each.unenforced):
            warn(text)
    return 0


def apply_policies(arguments: argparse.Namespace) -> int:
    """Validate the policy files before connecting to the cluster, and then store the policies."""
    if arguments.dry_run == "client":
        return validate(arguments)
    return store_policies(arguments, read_policies(arguments, allow_unenforced=arguments.allow_unenforced).values())


def store_policies(arguments: argparse.Namespace, policies: Collection[ParsedPolicy]) -> int:
    """Store valid policies in one cluster, or in ``--clusters``. Returns the exit code."""
    documents = [(put_in_shadow(each, True) if arguments.shadow else each).document for each in policies]
    cause = "apply in shadow" if arguments.shadow else "apply"
    if arguments.clusters:
        return asyncio.run(change_clusters(arguments, partial(dry_run_store, arguments, documents, cause)))
    return run_traced("policy apply", partial(store, documents=documents, cause=cause), arguments)


def delete_policies(arguments: argparse.Namespace) -> int:
    """Remove policies."""
    if not (arguments.names or arguments.files or arguments.selector.terms or arguments.all):
        raise BadInput("policy delete", "specify policy names, files with -f, or labels with -l")
    arguments.names = [*arguments.names, *(read_policies(arguments) if arguments.files else ())]
    return delete_named(arguments)


def delete_named(arguments: argparse.Namespace) -> int:
    """Delete the policies that the names, ``-l`` or ``--all`` select. Returns the exit code."""
    if arguments.clusters:
        return asyncio.run(change_clusters(arguments, partial(dry_run_delete, arguments)))
    return run_traced("policy delete", _delete, arguments)


def run_traced(
    name: str, change: Callable[[argparse.Namespace, Session], Awaitable[int]], arguments: argparse.Namespace
) -> int:
    """Run a change in a session, and trace it if ``--otlp`` is given."""

    async def traced(arguments: argparse.Namespace, session: Session) -> int:
        # Start the exporter after connecting, so that its thread is in the local cluster's network
        # namespace.
        with open_telemetry(TelemetryConfig(otlp_endpoint=arguments.otlp), "cli"), span(name):
            return await change(arguments, session)

    return with_session(traced)(arguments)


async def dry_run_store(
    arguments: argparse.Namespace, documents: Sequence[str], cause: str, session: Session
) -> DryRun:
    """Check with a dry run that the policies can be stored."""
    request = request_to_store(arguments, session, documents=documents, cause=cause)
    request = await check_hosts(arguments, session, request)
    return DryRun(await session.change(POLICY_APPLY, replace(request, dry_run=True)), request)


async def _delete(arguments: argparse.Namespace, session: Session) -> int:
    changed, request = await dry_run_delete(arguments, session)
    if isinstance(request, DeletePolicies) and not is_dry_run(arguments):
        changed = await session.change(POLICY_DELETE, request)
    return await report_change(arguments, session, changed)


async def dry_run_delete(arguments: argparse.Namespace, session: Session) -> DryRun:
    """Check that the selected policies can be deleted."""
    known, arguments = await session.read(POLICIES), copy(arguments)
    keys = _keys_to_delete(arguments, known)
    if imported := {key for key in keys if is_imported(known[key].author)}:
        if arguments.names:
            raise BadInput(display_key(min(imported)), "comes from Kubernetes; delete it with kubectl")
        warn(f"skipped {count(len(imported), 'policy')} imported from Kubernetes; use kubectl to delete those")
        keys = [key for key in keys if key not in imported]
    plan = (PolicyChange(key, ChangeAction.DELETED, known[key].document, owner=known[key].owner) for key in keys)
    request = DeletePolicies(tuple(keys), session.person, message=arguments.message) if keys else None
    checked = await check_hosts(arguments, session, request) if request else None
    return DryRun(PoliciesChanged(Revision(0), tuple(plan)), checked)


def _keys_to_delete(arguments: argparse.Namespace, known: Mapping[str, PolicyObject]) -> list[str]:
    if not (arguments.names and arguments.ignore_not_found):
        return select_keys(arguments, known)
    there = []
    for name in arguments.names:
        with suppress(Unknown):
            there.append(find_named(arguments, known, name))
    arguments.names = there
    return select_keys(arguments, known) if there else []
