"""The explicit list of what a sysdump contains. It excludes credential files and raw etcd data.

Text from users or other programs can still contain secrets. Policies are therefore reduced to the
fields that Cilia reads, and logs are redacted.
"""

import asyncio
import shutil
import socket
from collections.abc import Awaitable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from cilia.cli.commands.sysdump.collection import Collection
from cilia.cli.localcluster.discovery import cluster_names, state_directory
from cilia.client.data import as_data
from cilia.client.egress import read_egress_policies
from cilia.client.gateways.state import Gateways
from cilia.client.session import Session
from cilia.contracts import services
from cilia.contracts.agent import AGENT_ENDPOINT_LIST, AGENT_MAP_GET, AGENT_MAP_LIST, AGENT_STATUS, MapQuery
from cilia.contracts.calls import Call, Q, R
from cilia.contracts.egress import AGENT_EGRESS, AskEgress, EgressPolicy
from cilia.contracts.encryption import IPAM_ENCRYPTION_STATUS
from cilia.contracts.fqdn import AGENT_FQDN_LIST, ListFqdns
from cilia.contracts.history import POLICY_HISTORY, HistoryQuery
from cilia.contracts.ids import NodeName
from cilia.contracts.mesh import REMOTE_NODES
from cilia.contracts.mesh_service import MESH_SURVEY
from cilia.contracts.messages import Empty
from cilia.contracts.principals import OPTIONAL, SERVICES
from cilia.contracts.reports import PROCESS_REPORT, Report
from cilia.contracts.tables import ENDPOINTS, FINDINGS, IDENTITIES, NODES, POLICIES, POOLS, PREFIXES, STALE_NODES, Table
from cilia.model.policy.stored.recovery import decode_document, lenient_mapping
from cilia.runtime.errors import NoResponders, Refused, Unavailable

DUMPED_TABLES: Final = (NODES, STALE_NODES, FINDINGS, POOLS, IDENTITIES, PREFIXES, ENDPOINTS)
KEYED_TABLES: Final = (services.SERVICES, services.BACKENDS)
"""Tables whose rows don't repeat their keys."""
MAX_MAP_ENTRIES: Final = 2000
"""Maximum number of entries per BPF map. Most maps fit completely."""
PACKED_MAPS: Final = (
    "cilia_dns_names",
    "cilia_dns_addresses",
    "cilia_dns_queries",
    "cilia_dns_states",
    "cilia_dns_uses",
)
"""Maps whose values are kilobytes of packed records. ``fqdn.json`` has a readable sample."""
MAX_REVISIONS: Final = 100
"""Number of policy revisions to list, without their documents."""
LOG_BYTES: Final = 2 << 20
"""Number of bytes to take from the end of each log."""
_JOURNAL_COMMAND: Final = ("journalctl", "--unit=cilia-*", "--lines=20000", "--no-pager", "--output=short-iso")
_ROUTING_COMMANDS: Final = {"rules": ("rule", "show"), "routes": ("route", "show", "table", "all")}


async def collect_cluster(session: Session, collection: Collection) -> None:
    """Add the tables, the policies, and the components' diagnostics."""
    parts = [collection.add(f"tables/{table.name}.json", _read_rows(session, table)) for table in DUMPED_TABLES]
    parts += [collection.add(f"tables/{table.name}.json", _keyed_rows(session, table)) for table in KEYED_TABLES]
    parts.append(collection.add("tables/policies.json", _read_policies(session)))
    history = session.call(POLICY_HISTORY, HistoryQuery(limit=MAX_REVISIONS, brief=True))
    parts.append(collection.add("policy-history.json", history))
    parts.append(collection.add("encryption.json", session.call(IPAM_ENCRYPTION_STATUS, Empty())))
    parts.append(collection.add("tables/egress.json", _read_egress(session)))
    parts.append(_collect_mesh(session, collection))
    parts.append(collect_gateways(session, collection))
    parts += [_collect_optional(session, collection, service) for service in OPTIONAL]
    await asyncio.gather(*parts, *(_collect_service(session, collection, service) for service in SERVICES))


async def _read_rows(session: Session, table: Table[Any, Any]) -> list[Any]:
    return list((await session.read(table)).values())


async def _keyed_rows(session: Session, table: Table[Any, Any]) -> list[Any]:
    return [{"key": as_data(key), **as_data(row)} for key, row in (await session.read(table)).items()]


async def _read_policies(session: Session) -> list[dict[str, Any]]:
    """Return the policies without their metadata, because annotations may contain secrets."""
    found = []
    for key, policy in (await session.read(POLICIES)).items():
        document = lenient_mapping(decode_document(policy.document))
        rules: dict[str, Any] = {name: document[name] for name in ("spec", "specs") if name in document}
        found.append({"key": key, "author": policy.author, "applied_ns": policy.applied_ns, **rules})
    return found


async def _read_egress(session: Session) -> dict[str, EgressPolicy] | None:
    try:
        return await read_egress_policies(session)
    except NoResponders:  # the component's other tables are reported as missing
        return None


async def _collect_service(session: Session, collection: Collection, service: str) -> None:
    asking = session.call_replicas(PROCESS_REPORT.of(service), Empty())
    for report in await collection.read(f"services/{service}", asking) or ():
        _put_report(collection, f"services/{service}/{report.name}", report)


async def _collect_optional(session: Session, collection: Collection, service: str) -> None:
    with suppress(Refused, Unavailable):  # the component is optional
        for report in await session.call_replicas(PROCESS_REPORT.of(service), Empty()):
            _put_report(collection, f"services/{service}/{report.name}", report)


async def _collect_mesh(session: Session, collection: Collection) -> None:
    with suppress(Refused, Unavailable):  # the mesh component is optional
        collection.put("mesh.json", await session.call(MESH_SURVEY, Empty()))
        await collection.add(f"tables/{REMOTE_NODES.name}.json", _read_rows(session, REMOTE_NODES))


def _put_report(collection: Collection, folder: str, report: Report) -> None:
    """Add a process's diagnostics as separate files for its settings, metrics and log."""
    about = {"version": report.version, "python": report.python, "kernel": report.kernel, "settings": report.settings}
    collection.put(f"{folder}/process.json", about)
    collection.put(f"{folder}/metrics.txt", report.metrics)
    collection.put(f"{folder}/log.txt", "\n".join(report.log))


async def collect_node(session: Session, collection: Collection, node: NodeName) -> None:
    """Add a node's status, endpoints and maps. Skip the node if its agent does not respond."""
    folder = f"nodes/{node}"

    def ask(call: Call[Q, R], message: Q) -> Awaitable[R]:
        return session.call_node(node, call, message, timeout=collection.seconds)

    status = await collection.read(folder, ask(AGENT_STATUS, Empty()))
    if status is None:
        return
    collection.put(f"{folder}/status.json", status)
    if report := await collection.read(f"{folder}/process.json", ask(PROCESS_REPORT, Empty())):
        _put_report(collection, folder, report)
        if report.settings.get("egress_gateway") == "true":
            await collection.add(f"{folder}/egress.json", ask(AGENT_EGRESS, AskEgress()))
    await collection.add(f"{folder}/endpoints.json", ask(AGENT_ENDPOINT_LIST, Empty()))
    maps = await collection.read(f"{folder}/maps.json", ask(AGENT_MAP_LIST, Empty()))
    if maps is None:
        return
    collection.put(f"{folder}/maps.json", maps)
    await collection.add(f"{folder}/fqdn.json", ask(AGENT_FQDN_LIST, ListFqdns(expired=True)))
    for each in maps.maps:
        if each.entries >= 0 and each.name not in PACKED_MAPS:  # some maps, such as rings, cannot be listed
            asking = ask(AGENT_MAP_GET, MapQuery(each.name, MAX_MAP_ENTRIES))
            await collection.add(f"{folder}/maps/{each.name}.json", asking)


async def collect_machine(cluster: str, collection: Collection) -> None:
    """Add this machine's logs, including exited processes. On a node, add its IP rules and
    routes.
    """
    if cluster in cluster_names():
        for log in sorted((state_directory(cluster) / "logs").glob("*.log")):
            await collection.add(f"machine/{log.name}", asyncio.to_thread(_read_tail, log))
        return
    if shutil.which("journalctl"):
        await collection.add("machine/journal.txt", _run_command(*_JOURNAL_COMMAND))
    if shutil.which("ip") and any(name == "cilia_host" for _, name in socket.if_nameindex()):
        for name, words in _ROUTING_COMMANDS.items():
            for family in ("4", "6"):
                await collection.add(f"machine/{name}-ipv{family}.txt", _run_command("ip", f"-{family}", *words))


def _read_tail(log: Path) -> str:
    with log.open("rb") as opened:
        opened.seek(max(0, log.stat().st_size - LOG_BYTES))
        return opened.read().decode(errors="replace")


async def _run_command(*command: str) -> str:
    process = await asyncio.create_subprocess_exec(
        *command, stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
    )
    try:
        return (await process.communicate())[0][-LOG_BYTES:].decode(errors="replace")
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()


# Adds the state of gateways to a sysdump. Their tables name Secrets, but contain no keys.


async def collect_gateways(session: Session, collection: Collection) -> None:
    """Add the status of all objects, and each gateway's configuration and replicas."""
    state = await collection.read("gateways", Gateways.read(session))
    if state and state.statuses:
        collection.put("gateways/status.json", state.statuses)
        for gateway in state.workloads:
            await collection.add(f"gateways/{gateway}.json", _read_gateway(state, gateway))


async def _read_gateway(state: Gateways, gateway: str) -> dict[str, object]:
    parts = _without_values(as_data((await state.read_parts([gateway]))[gateway]))
    return {"summary": state.summarize(gateway), "replicas": await state.read_replicas(gateway), "parts": parts}


def _without_values(data: Any) -> Any:
    """Drop the values of headers and query parameters, because routes may set or require tokens."""
    match data:
        case {"set": replaced, "add": added}:
            return {**data, "set": [*dict(replaced)], "add": [*dict(added)]}
        case {"name": name, "value": _, "type": kind}:
            return {"name": name, "type": kind}
        case dict():
            return {key: _without_values(each) for key, each in data.items()}
        case list():
            return [*map(_without_values, data)]
        case _:
            return data
