"""``cilia service apply``, ``delete`` and ``mark``: change Services and their backends.

With ``--wait``, the commands also report when the nodes have applied the change.
"""

import argparse
import asyncio
import re
from collections.abc import Collection
from functools import partial

from msgspec.structs import replace

from cilia.cli.commands.arguments import (
    Parsers,
    add_names,
    add_namespace,
    add_repeatable,
    command,
    parse_number,
    qualify,
)
from cilia.cli.commands.output import warn
from cilia.cli.commands.policy.apply import ValidObject, print_valid
from cilia.cli.commands.policy.changes import (
    PROGRESS_SECONDS,
    add_change,
    add_wait,
    await_realised,
    conclude,
    is_dry_run,
    keys_of,
    print_changes,
)
from cilia.cli.commands.policy.files import add_file_options, join_documents
from cilia.cli.commands.service.gateway_objects import read_own_files
from cilia.cli.commands.session import with_session
from cilia.client.formatting import count
from cilia.client.service_names import NAME_HELP, find_services
from cilia.client.session import Session
from cilia.contracts import loadbalancer
from cilia.contracts.calls import Call, Q
from cilia.contracts.egress import EgressPolicySpec
from cilia.contracts.kinds import kind_of
from cilia.contracts.loadbalancer import ApplyServices, DeleteServices, MapForecast, MarkBackend, ServicesChanged
from cilia.contracts.messages import Problem
from cilia.contracts.realisation import SERVICE_KEYS, Realised
from cilia.contracts.service_objects import PoolSpec, ServiceObject, ServiceSpec, SliceSpec
from cilia.contracts.services import BackendState
from cilia.model.balancing.fields import MAX_WEIGHT
from cilia.model.balancing.manifests import ServiceManifests
from cilia.model.balancing.warnings import object_warnings
from cilia.runtime.errors import BadInput, Refused, Unavailable

_POOL_KEY = re.compile(f"{PoolSpec.kind}/+")
BACKEND_STATES = ("active", "terminating", "maintenance", "quarantined")


class ServicesReport(ServicesChanged, frozen=True):
    """Result of a command that changes Services."""

    dry_run: bool = False
    realisation: Realised | None = None
    """Outcome of ``--wait``."""


def add_subcommands(group: Parsers) -> None:
    """Add the subcommands."""
    examples = (
        "  cilia service apply -f examples/services --wait\n"
        "  kubectl get svc,endpointslices -o yaml | cilia service apply -f -\n"
        "  # without a cluster:\n  cilia service apply -f examples/services --dry-run=client\n"
    )
    apply = command(group, "apply", apply_objects, "create or update Services and related objects atomically", examples)
    add_file_options(apply, required=True, things="services")
    add_change(apply, ServicesReport | list[ValidObject], of_policies=False)
    examples = "  cilia service delete shop/catalog --wait\n  cilia service delete -f examples/services\n"
    delete = command(group, "delete", delete_objects, "delete Services and related objects atomically", examples)
    add_names(delete, NAME_HELP)
    for thing in ("slice", "pool"):
        add_repeatable(delete, f"--{thing}", metavar="NAME", help=f"name of a {thing} to delete; repeatable")
    add_file_options(delete, required=False, things="services")
    add_change(delete, ServicesReport, of_policies=False)
    examples = (
        "  cilia service mark shop/catalog catalog-1 --state maintenance --wait\n"
        "  cilia service mark shop/catalog 10.244.1.7 --weight 10\n"
    )
    mark = command(
        group, "mark", mark_backend, "override a backend's state or weight until it leaves the Service", examples
    )
    mark.add_argument("name", metavar="SERVICE", help=NAME_HELP)
    mark.add_argument("backend", metavar="BACKEND", help="backend address, pod name, or CLUSTER/POD")
    mark.add_argument(
        "--state",
        choices=BACKEND_STATES,
        metavar="STATE",
        help=f"new state: {', '.join(BACKEND_STATES)}; 'active' removes a state that was set with this command",
    )
    mark.add_argument(
        "--weight",
        type=partial(parse_number, MAX_WEIGHT),
        help="the backend's relative share of new flows; the normal weight is 100",
    )
    mark.set_defaults(dry_run="none")
    add_wait(mark, ServicesReport)
    for parser in (apply, delete, mark):
        add_namespace(parser)


def _read_objects(arguments: argparse.Namespace, *, only_stored: bool = False) -> dict[str, ServiceObject]:
    return read_own_files(
        arguments, ServiceManifests(arguments.namespace, strict=arguments.strict), only_stored=only_stored
    )


def apply_objects(arguments: argparse.Namespace) -> int:
    """Validate the files before connecting to the cluster, and then store their objects."""
    objects = _read_objects(arguments)
    if arguments.dry_run == "client":
        return print_valid(arguments, check_services(objects.values()))

    async def store(arguments: argparse.Namespace, session: Session) -> int:
        request = request_to_apply(arguments, session, objects.values())
        return await _change(arguments, session, loadbalancer.LOADBALANCER_APPLY, request)

    return with_session(store)(arguments)


def check_services(objects: Collection[ServiceObject]) -> list[ValidObject]:
    """Print the warnings about valid objects, and return the objects for :func:`print_valid`."""
    for each in objects:
        for text in object_warnings(each):
            warn(text)
    return [ValidObject(each.spec.key, each.document, ()) for each in objects]


def request_to_apply(
    arguments: argparse.Namespace, session: Session, objects: Collection[ServiceObject]
) -> ApplyServices:
    """Return the request that stores the objects with the command line's options."""
    text = join_documents(each.document for each in objects)
    return ApplyServices(text, author=session.person, message=arguments.message, dry_run=is_dry_run(arguments))


def delete_objects(arguments: argparse.Namespace) -> int:
    """Remove objects, which may also be named by their keys, as ``apply`` prints them."""
    names = [_POOL_KEY.sub(f"{PoolSpec.kind}//", name) for name in arguments.names]
    services = [qualify(arguments, name) for name in names if name.count("/") != 2]
    keys = (
        *(name for name in names if name.count("/") == 2),
        *(f"{ServiceSpec.kind}/{name}" for name in services),
        *(f"{SliceSpec.kind}/{qualify(arguments, name)}" for name in arguments.slice),
        *(f"{PoolSpec.kind}//{name}" for name in arguments.pool),
        *(_read_objects(arguments, only_stored=True) if arguments.files else ()),
    )
    if not keys:
        raise BadInput("service delete", "specify Service names, --slice, --pool, or files with -f")

    async def remove(arguments: argparse.Namespace, session: Session) -> int:
        await find_services(session, services)
        request = DeleteServices(tuple(dict.fromkeys(keys)), session.person, arguments.message, is_dry_run(arguments))
        return await _change(arguments, session, loadbalancer.LOADBALANCER_DELETE, request)

    return with_session(remove)(arguments)


def mark_backend(arguments: argparse.Namespace) -> int:
    """Set a backend's state or weight."""
    if arguments.state is None and arguments.weight is None:
        raise BadInput("service mark", "specify --state or --weight")

    async def mark(arguments: argparse.Namespace, session: Session) -> int:
        (service,) = await find_services(session, [qualify(arguments, arguments.name)])
        backend = arguments.backend.removeprefix(f"{service.partition('/')[0]}/")
        state = BackendState(arguments.state) if arguments.state else None
        request = MarkBackend(service, backend, state, arguments.weight, session.person)
        return await _change(arguments, session, loadbalancer.LOADBALANCER_MARK, request)

    return with_session(mark)(arguments)


async def _change(arguments: argparse.Namespace, session: Session, call: Call[Q, ServicesChanged], request: Q) -> int:
    """Request a change, report it, wait for it with ``--wait``, and return the exit code."""
    report = await follow_services(arguments, session, await send_change(session, call, request))
    return await conclude(arguments, session, report, report.realisation)


async def send_change(session: Session, call: Call[Q, ServicesChanged], request: Q) -> ServicesChanged:
    """Send a change to the loadbalancer component."""
    try:
        return await session.change(call, request)
    except Refused as refused:  # the component reports exact keys, because the Kubernetes watcher reads them
        problem = refused.problem
        message, value = (_POOL_KEY.sub(f"{PoolSpec.kind}/", text) for text in (problem.message, problem.value))
        raise Refused(Problem(problem.code, message, problem.field, value)) from None


async def follow_services(arguments: argparse.Namespace, session: Session, changed: ServicesChanged) -> ServicesReport:
    """Print a change of Services as text, wait for it with ``--wait``, and return its report."""
    dry, realised = is_dry_run(arguments), None
    if dry and any(kind_of(each.key) == EgressPolicySpec.kind for each in changed.changes):
        from cilia.cli.commands.policy.egress_changes import find_source_changes  # it is slow to import

        changed = replace(changed, warnings=(*changed.warnings, *await find_source_changes(session, changed.changes)))
    if not arguments.output.is_data:
        print_changes(arguments, changed, forecast_lines(arguments, changed))
    for text in changed.warnings:
        warn(text)
    if arguments.wait and not dry:
        realised = await await_services(session, changed, arguments)
    return ServicesReport(changed.revision, changed.changes, changed.forecast, changed.warnings, dry, realised)


async def await_services(session: Session, changed: ServicesChanged, arguments: argparse.Namespace) -> Realised:
    """Wait for the Services, and then for the ``toServices`` rules that they affect."""
    unattached = getattr(arguments, "unattached", ())  # they may be another controller's
    keys = tuple(key for key in keys_of(changed) if key not in unattached)
    now, timeout_seconds = asyncio.get_running_loop().time, arguments.timeout
    deadline = now() + timeout_seconds
    realised = await await_realised(session, changed.revision, timeout_seconds, keys=keys, owner="loadbalancer")
    services = tuple(key for key in keys if key.startswith(SERVICE_KEYS))
    if not (realised.complete and services):
        return realised
    while True:
        try:
            seconds = max(deadline - now(), PROGRESS_SECONDS)
            rules = await await_realised(session, realised.revision, seconds, keys=services)
        except Unavailable as error:
            rules = Realised(realised.revision, False, reasons=(str(error),))
            await asyncio.sleep(PROGRESS_SECONDS)
        if rules.complete:
            return realised
        if now() >= deadline:
            reasons = tuple(f"toServices rules: {each}" for each in rules.reasons or ["they are not updated yet"])
            nodes = tuple(each for each in realised.nodes if each.node not in rules.stragglers)
            return replace(realised, complete=False, nodes=nodes, stragglers=rules.stragglers, reasons=reasons)


def forecast_lines(arguments: argparse.Namespace, changed: ServicesChanged) -> list[str]:
    """Describe the maps that are more than half full; in a dry run, all maps that have entries."""
    dry = is_dry_run(arguments)
    return [_describe_forecast(each) for each in changed.forecast if each.entries > (0 if dry else each.capacity / 2)]


def _describe_forecast(each: MapForecast) -> str:
    return (
        f"{each.map}: {count(each.entries, 'entry')} of {each.capacity:,} ({100 * each.entries / each.capacity:.1f} %)"
    )
