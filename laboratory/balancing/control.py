"""Creates and deletes a local cluster's Services, through the loadbalancer component's API."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final, TypeVar

from cilia.bus import BusConfig, connect_bus
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.client.session import Session
from cilia.contracts.announcement_objects import ANNOUNCEMENT_KINDS
from cilia.contracts.ids import Revision
from cilia.contracts.loadbalancer import (
    ApplyServices,
    DeleteServices,
    GetObjects,
    MarkBackend,
    ObjectsGot,
    ServicesChanged,
)
from cilia.contracts.messages import Message
from cilia.contracts.principals import ANONYMOUS
from cilia.contracts.realisation import Realised, WaitRealised
from cilia.contracts.services import SERVICES, BackendState
from cilia.contracts.tables import Table
from cilia.runtime.net.identify import identify
from laboratory.balancing.manifests import NAMESPACE, Manifest
from laboratory.wait import PATIENCE_SECONDS

K = TypeVar("K")
R = TypeVar("R")
NEWEST: Final = Revision(0)


def text_of(*documents: Manifest | str) -> str:
    """Return one YAML text of several documents."""
    return "\n---\n".join(each if isinstance(each, str) else json.dumps(each) for each in documents)


class Services:
    """Blocking client of the loadbalancer. It works in any thread, also inside an event loop.

    Args:
        seconds: Timeout of a request.
    """

    def __init__(self, cluster: LocalCluster, seconds: float = PATIENCE_SECONDS) -> None:
        self._cluster, self._seconds = cluster, seconds
        self._tls = Path(cluster.state.credentials) if cluster.state.credentials else None
        self._principal = identify(self._tls)
        self._author = self._principal.name if self._tls else ANONYMOUS

    def apply(self, *documents: Manifest | str) -> ServicesChanged:
        """Apply documents, and wait until all nodes have programmed them."""
        return self._realise(self.store(*documents))

    def store(self, *documents: Manifest | str) -> ServicesChanged:
        """Apply documents without waiting for the nodes."""
        request = ApplyServices(text_of(*documents), namespace=NAMESPACE, author=self._author)
        return self.call("apply", request, ServicesChanged)

    def delete(self, *keys: str) -> None:
        """Delete objects, such as ``Service/shop/web``, and wait for all nodes."""
        self._realise(self.call("delete", DeleteServices(keys, self._author), ServicesChanged))

    def mark(self, service: str, backend: str, state: BackendState) -> None:
        """Set the state of a backend, given by address or pod, and wait for all nodes."""
        self._realise(self.call("mark", MarkBackend(service, backend, state, author=self._author), ServicesChanged))

    def wait(self, revision: Revision = NEWEST) -> Realised:
        """Wait until all nodes acknowledge a revision, for at most half of the request timeout."""
        return self.call("wait", WaitRealised(revision, self._seconds / 2), Realised)

    def read(self, table: Table[K, R]) -> dict[K, R]:
        """Return a table as it is now."""
        return self.run(lambda session: session.read(table, self._seconds))

    def delete_all(self) -> None:
        """Remove all services with their slices, all pools, L2 policies and BGP objects."""
        answers = [self.call("get", GetObjects(name), ObjectsGot) for name in (*self.read(SERVICES), "")]
        answers.append(self.call("get", GetObjects(kinds=ANNOUNCEMENT_KINDS), ObjectsGot))
        if keys := [each.spec.key for answer in answers for each in answer.objects]:
            self.delete(*keys)

    def call(self, name: str, message: Message, reply: type[R]) -> R:
        """Send one request to the loadbalancer.

        Raises:
            Refused, Unavailable: It rejected the request, or did not respond.
        """
        return self.run(lambda session: session.request("loadbalancer", name, message, reply, timeout=self._seconds))

    def run(self, act: Callable[[Session], Awaitable[R]]) -> R:
        """Run ``act`` with a new NATS connection, in a separate thread."""
        layout = self._cluster.layout

        async def connected() -> R:
            config = BusConfig(urls=(layout.nats,), tls=self._tls, connect_seconds=self._seconds)
            with self._cluster.entered():
                async with connect_bus(config, cluster=layout.name, name=str(self._principal)) as bus:
                    return await act(Session(bus, layout.name, self._author))

        with ThreadPoolExecutor(1) as thread:
            return thread.submit(asyncio.run, connected()).result()

    def _realise(self, changed: ServicesChanged) -> ServicesChanged:
        realised = self.wait(changed.revision)
        assert realised.complete, realised
        return changed
