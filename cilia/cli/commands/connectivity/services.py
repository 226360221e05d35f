"""Creates temporary Services for the server pods of ``cilia connectivity test``."""

import json
from collections.abc import Collection, Sequence
from typing import Final

from cilia.cli.commands.connectivity.paths import WEB_PORT, Peer, ProbeService, Role
from cilia.cli.commands.policy.changes import await_realised, keys_of
from cilia.cli.commands.policy.files import join_documents
from cilia.client.session import Session
from cilia.contracts.loadbalancer import LOADBALANCER_APPLY, LOADBALANCER_DELETE, ApplyServices, DeleteServices
from cilia.contracts.service_objects import ServiceSpec
from cilia.contracts.services import SERVICES
from cilia.runtime.errors import Unavailable

NODE_LABEL: Final = "test-node"
"""Label with the name of a server's node, so that each Service selects one server."""
WAIT_SECONDS: Final = 15.0


async def create_services(session: Session, namespace: str, pods: Sequence[Peer]) -> list[ProbeService]:
    """Give each server a NodePort Service of its own, and wait until the nodes have them.

    A node that does not have them in time is no error here: its connections fail in the test.

    Raises:
        Refused, Unavailable: The loadbalancer service refused them, or does not respond.
    """
    servers = {f"server-{number}": pod for number, pod in enumerate(pods) if pod.role is Role.SERVER}
    text = join_documents(_build_manifest(name, server) for name, server in servers.items())
    request = ApplyServices(text, "the connectivity test", namespace, author=session.person)
    changed = await session.change(LOADBALANCER_APPLY, request)
    await await_realised(session, changed.revision, WAIT_SECONDS, keys=keys_of(changed), owner="loadbalancer")
    rows = await session.read(SERVICES)
    if any(f"{namespace}/{name}" not in rows for name in servers):
        raise Unavailable(
            "loadbalancer", f"the test's Services were not published to the nodes within {WAIT_SECONDS:g} s"
        )
    found = ((server, rows[f"{namespace}/{name}"]) for name, server in servers.items())
    return [ProbeService(server, row.cluster_ips, row.ports[0].node_port) for server, row in found]


async def delete_services(session: Session, names: Collection[str]) -> None:
    """Delete Services by ``namespace/name``.

    Raises:
        Refused, Unavailable: The loadbalancer service refused, or does not respond.
    """
    if names:
        request = DeleteServices(tuple(f"{ServiceSpec.kind}/{name}" for name in names), session.person)
        await session.change(LOADBALANCER_DELETE, request)


def _build_manifest(name: str, server: Peer) -> str:
    spec = {
        "type": "NodePort",
        "ipFamilyPolicy": "PreferDualStack",
        "selector": {"role": Role.SERVER, NODE_LABEL: server.node},
        "ports": [{"port": WEB_PORT[1]}],
    }
    return json.dumps({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})
