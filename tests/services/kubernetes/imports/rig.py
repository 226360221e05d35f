"""Connects a fake API server to real control-plane components, and reads the imported objects."""

import json
import secrets
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from typing import Any

import msgspec
from nats.aio.msg import Msg

from cilia.contracts.explanations import Explained, ExplainFlow, PeerSelector
from cilia.contracts.ids import EndpointId, Identity, NodeName, Revision
from cilia.contracts.inspection import PolicySummary
from cilia.contracts.keys import Keys
from cilia.contracts.labels import canonical, workload
from cilia.contracts.loadbalancer import GetObjects, ObjectsGot
from cilia.contracts.messages import Empty
from cilia.contracts.realisation import Acknowledgement
from cilia.contracts.services import Backend, BackendKey, Service, shard_of
from cilia.contracts.tables import Endpoint
from cilia.table.subscriber import TableSubscriber
from laboratory.kubernetes.fake_api.server import FakeApiServer
from laboratory.kubernetes.fake_api.storage import Json
from laboratory.programs.services import Harness
from laboratory.requests import ask
from laboratory.wait import wait_until
from tests.unit.kubernetes.imports.manifests import CNP, GROUP, manifest, pool


@dataclass(frozen=True)
class Rig:
    """Kubernetes' side and Cilia's; names are of the namespace shop."""

    stage: Harness
    api: FakeApiServer
    services: TableSubscriber[str, Service]
    backends: TableSubscriber[BackendKey, Backend]

    @property
    def keys(self) -> Keys:
        return Keys(self.stage.cluster)

    def watcher(self, replica: str = "a") -> AbstractAsyncContextManager[None]:
        return self.stage.inside("kubernetes", replica, api_kubeconfig=str(self.api.kubeconfig))

    async def stored(self) -> dict[str, Json]:
        """Return the documents of both owners by key."""
        found: dict[str, Any] = {}
        for prefix, field in ((self.keys.policies, 3), (self.keys.services, "document")):
            records, _ = await self.stage.kvstore.range(prefix)
            found |= {each.key.removeprefix(prefix): json.loads(json.loads(each.value)[field]) for each in records}
        return {key: body for key, body in found.items() if "//marker" not in key}

    async def wait_stored(self, *names: str) -> None:
        """Wait until the objects of these names are stored, and no others."""

        async def holds() -> bool:
            return sorted(key.rpartition("/")[2] for key in await self.stored()) == sorted(names)

        await wait_until(holds)

    async def settle(self) -> None:
        """Wait until a change made now has gone to each owner, and its status has come back."""
        mark = secrets.token_hex(4)
        group = manifest("cilium.io/v2", GROUP, "marker", spec={"externalCIDRs": []})
        for body in (group, pool(250, 250, "marker", disabled=True)):
            self.api.apply({**body, "metadata": {"name": "marker", "labels": {"mark": mark}}, "status": {}})
        await wait_until(lambda: all(self.conditions("marker", each["kind"]) for each in (group, pool())))

    def row(self, name: str = "web") -> Service | None:
        return self.services.rows(shard_of(f"shop/{name}")).get(f"shop/{name}")

    async def wait_row(self, name: str = "web", **fields: object) -> Service:
        await wait_until(lambda: (row := self.row(name)) and all(getattr(row, key) == fields[key] for key in fields))
        row = self.row(name)
        assert row
        return row

    def members(self, name: str = "web") -> dict[str, Backend]:
        rows = self.backends.rows(shard_of(f"shop/{name}"))
        return {f"{key.address}:{key.ports[0]}": row for key, row in rows.items() if key.service == f"shop/{name}"}

    def ingress(self, name: str = "web") -> list[str]:
        status = self.api.get("Service", f"shop/{name}").get("status", {})
        return [each["ip"] for each in status.get("loadBalancer", {}).get("ingress", ())]

    def conditions(self, key: str = "shop/db", kind: str = CNP) -> dict[str, Json]:
        """Return the conditions that are of an object's generation, by type."""
        body = self.api.get(kind, key)
        given = body.get("status", {}).get("conditions", ())
        return {
            each["type"]: each for each in given if each.get("observedGeneration") == body["metadata"]["generation"]
        }

    async def wait_reason(self, condition: str, reason: str, key: str = "shop/db", kind: str = CNP) -> Json:
        await wait_until(lambda: self.conditions(key, kind).get(condition, {}).get("reason") == reason)
        return self.conditions(key, kind)[condition]

    def events(self, name: str) -> list[tuple[str, str]]:
        found = self.api.all("Event").values()
        return [(each["reason"], each["message"]) for each in found if each["involvedObject"]["name"] == name]

    async def wait_event(self, name: str, reason: str) -> str:
        await wait_until(lambda: reason in dict(self.events(name)))
        return dict(self.events(name))[reason]

    @property
    def patches(self) -> list[str]:
        """Keys of all writes of status so far."""
        return [call.key for call in self.api.writes if call.of == "status" and call.key != "marker"]

    @asynccontextmanager
    async def overheard(self) -> AsyncIterator[list[Json]]:
        """Collect the watcher's requests to the owners, once both of them serve.

        A listener keeps NATS from answering "no responders", so a request to an owner that is still
        starting would time out and be heard twice.
        """
        bus, heard = self.stage.bus, list[Json]()
        await ask(bus, "policy", "summary", Empty(), PolicySummary)
        await ask(bus, "loadbalancer", "get", GetObjects(), ObjectsGot)

        async def note(message: Msg) -> None:
            if b"marker" not in message.data:
                heard.append(json.loads(message.data))

        subscription = await bus.subscribe(f"{bus.subjects.request('*')}.kubernetes", note)
        await bus.flush(timeout=10)
        try:
            yield heard
        finally:
            await bus.unsubscribe(subscription)

    async def place(self, node: str, identity: int = 300, app: str = "db", host: int = 1) -> None:
        """Write a pod as the identity service does."""
        row = Endpoint(
            NodeName(node), EndpointId(identity), Identity(identity), f"10.0.{identity - 300}.{host}", "", "shop", app
        )
        label = canonical(workload("shop", {"app": app})).encode()
        records = (
            (self.keys.identity(row.identity), label),
            (self.keys.endpoint(row.node, row.id), msgspec.json.encode(row)),
        )
        await self.stage.kvstore.put_many(records)

    async def acknowledge(self, *nodes: str, identity: int = 300) -> None:
        """Say as agents that all which is stored is in force."""
        bus, now = self.stage.bus, await self._now()
        for node in map(NodeName, nodes):
            await bus.publish(
                bus.subjects.ack(node), msgspec.json.encode(Acknowledgement(node, {Identity(identity): now}, 1, 1))
            )

    async def allows(self, source: str, destination: str, port: str = "80/TCP") -> bool:
        """Tell whether policy lets a pod ``namespace/app`` reach another."""
        ends = (each.partition("/") for each in (source, destination))
        one, other = (PeerSelector(labels=(f"app={app}",), namespace=namespace) for namespace, _, app in ends)
        request = ExplainFlow(one, other, port, await self._now())
        return (await ask(self.stage.bus, "policy", "explain", request, Explained)).allowed

    async def _now(self) -> Revision:
        return Revision(await self.stage.kvstore.put(self.keys.progress("test"), b""))
