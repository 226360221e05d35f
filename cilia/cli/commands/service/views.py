"""``cilia service list`` and ``get``: Services and their backends, as published to the nodes."""

import argparse
import asyncio
from collections import defaultdict
from collections.abc import Iterator

from msgspec.structs import asdict

from cilia.cli.commands.arguments import Parsers, add_listing, add_scope, qualify
from cilia.cli.commands.origins import with_origins
from cilia.cli.commands.output import Output, say
from cilia.cli.commands.service.formatting import (
    describe_options,
    describe_port,
    list_clusters,
    list_frontends,
    with_clusters,
)
from cilia.cli.commands.session import with_session
from cilia.cli.commands.sharing.causes import MissingBackends
from cilia.cli.commands.sharing.queries import explain_service, print_causes
from cilia.client.formatting import format_time
from cilia.client.service_names import find_services, with_port
from cilia.client.session import Session
from cilia.contracts.loadbalancer import LOADBALANCER_GET, GetObjects
from cilia.contracts.protocols import protocol_name
from cilia.contracts.redirects import Redirect, RedirectSpec
from cilia.contracts.service_objects import ServiceSpec, SliceSpec
from cilia.contracts.services import BACKENDS, SERVICES, Backend, BackendState, Service, ServicePort, shard_of
from cilia.runtime.errors import Unknown

LOCAL_REDIRECT = "LocalRedirect"
COLUMNS = ("service", "type", "cluster-ip", "external-ip", "ports", "active", "algorithm")


class BackendView(Backend, frozen=True, kw_only=True):
    """A backend of a Service."""

    address: str
    ports: tuple[int, ...]


class ServiceView(Service, frozen=True, kw_only=True):
    """A row of ``cilia service list``."""

    namespace: str
    name: str
    backends: tuple[BackendView, ...]


class ServiceDetails(ServiceView, frozen=True, kw_only=True):
    """One Service, with the manifest that was applied."""

    selector: dict[str, str]
    slices: tuple[str, ...]
    author: str
    applied_ns: int
    document: str
    missing_remote: tuple[MissingBackends, ...] = ()


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommands."""
    summary = "list Services, their addresses and the number of active backends"
    examples = "  cilia service list -n shop\n  cilia get svc shop/catalog -o 'jsonpath={.cluster_ips[0]}'\n"
    listing, get = add_listing(subcommands, with_session(show_services), ServiceView, summary, examples)
    get.set_defaults(result=ServiceDetails | list[ServiceView])
    add_scope(listing)
    add_scope(get)


async def show_services(arguments: argparse.Namespace, session: Session) -> None:
    """Print the table of Services, or the details of one Service."""
    views, output = await _read_views(arguments, session), arguments.output
    if arguments.is_get and len(arguments.names) == 1 and output.form != "name":
        _print_details(output, await _read_details(session, views[0]))
    elif output.is_data:
        output.data(views)
    else:
        columns, rows = with_origins(COLUMNS, [(_format_row(each), each.is_imported) for each in views])
        if any(each.balancing.is_global for each in views):
            reaches = (list_clusters(each.balancing, {one.cluster for one in each.backends}) for each in views)
            columns, rows = (*columns, "clusters"), [(*row, reach) for row, reach in zip(rows, reaches, strict=True)]
        output.table(columns, rows, empty="no services", extra=("type", "algorithm"))


async def _read_views(arguments: argparse.Namespace, session: Session) -> list[ServiceView]:
    names = [qualify(arguments, name) for name in arguments.names]
    services, rows = await asyncio.gather(
        find_services(session, names) if names else session.read(SERVICES),
        session.read(BACKENDS, shards={*map(shard_of, names)}),
    )
    backends, views = defaultdict[str, list[BackendView]](list), []
    for key, row in sorted(
        rows.items(), key=lambda item: (item[1].cluster, item[1].pod, item[0].address, item[0].ports)
    ):
        backends[key.service].append(BackendView(address=key.address, ports=key.ports, **asdict(row)))
    for full, service in sorted(services.items()):
        namespace, _, name = full.partition("/")
        if names or arguments.namespace in (None, namespace):
            views.append(ServiceView(namespace=namespace, name=name, backends=tuple(backends[full]), **asdict(service)))
    return views


def _address_redirect(view: ServiceView) -> Redirect | None:
    return next((each for each in view.redirects if each.address), None)


def _describe_redirects(view: ServiceView) -> Iterator[str]:
    for policy in view.redirects:
        for port in policy.ports:
            frontend = f"{with_port(policy.address or 'ClusterIP', port.port)}/{protocol_name(port.protocol)}"
            pods = f"local pods with {policy.selector or 'any labels'}"
            yield f"policy {policy.name} redirects {frontend} to port {port.target} of {pods}"


def _format_row(view: ServiceView) -> tuple[object, ...]:
    name, algorithm = f"{view.namespace}/{view.name}", view.balancing.algorithm
    if policy := _address_redirect(view):
        ports = ",".join(describe_port(ServicePort(each.name, each.protocol, each.port)) for each in policy.ports)
        return name, LOCAL_REDIRECT, policy.address, "-", ports, "-", algorithm
    external = (*view.balancer_ips, *view.external_ips, *(["<pending>"] if view.pending else []))
    active = sum(each.state is BackendState.ACTIVE for each in view.backends)
    return (
        name,
        view.type,
        ",".join(view.cluster_ips) or "None",
        ",".join(external) or "-",
        ",".join(map(describe_port, view.ports)) or "-",
        f"{active}/{len(view.backends)}",
        algorithm,
    )


async def _read_details(session: Session, view: ServiceView) -> ServiceDetails:
    name = f"{view.namespace}/{view.name}"
    objects = (await session.call(LOADBALANCER_GET, GetObjects(name))).objects
    slices = tuple(sorted(each.spec.name for each in objects if isinstance(each.spec, SliceSpec)))
    for each in objects:
        if isinstance(each.spec, ServiceSpec | RedirectSpec):
            return ServiceDetails(
                selector=each.spec.selector if isinstance(each.spec, ServiceSpec) else {},
                slices=slices,
                author=each.author,
                applied_ns=each.applied_ns,
                document=each.document,
                missing_remote=await explain_service(session, name),
                **asdict(view),
            )
    raise Unknown("service", name)


def _print_details(output: Output, one: ServiceDetails) -> None:
    if output.is_data:
        output.data(one)
        return
    kind = LOCAL_REDIRECT if _address_redirect(one) else one.type
    say(f"{one.namespace}/{one.name}: {kind}, applied {format_time(one.applied_ns)} by {one.author or '-'}")
    for line in _describe_redirects(one):
        say(f"  {line}")
    if kind == LOCAL_REDIRECT:
        return
    sources = {"selector": [*map("=".join, one.selector.items())], "slices": one.slices}
    for line in (*(f"{word}: {', '.join(some)}" for word, some in sources.items() if some), *describe_options(one)):
        say(f"  {line}")
    say()
    output.table(("frontend", "kind", "port", "target"), [*list_frontends(one)], empty="headless: no frontends")
    say()
    columns = ("backend", "state", "weight", "pod", "node", "zone", "hints", "checker")
    table = with_clusters(columns, [(_backend_row(each), each.cluster) for each in one.backends])
    output.table(*table, empty="no backends", extra=columns[4:])
    print_causes(one.missing_remote)


def _backend_row(each: BackendView) -> tuple[object, ...]:
    target = with_port(each.address, ",".join(str(port or "-") for port in each.ports) or "-")
    texts = (each.pod, each.node, each.zone, ",".join(each.for_zones + each.for_nodes), each.checker)
    return target, each.state, each.weight, *(text or "-" for text in texts)
