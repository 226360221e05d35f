"""A gateway's key from the command line to its node, under the real permissions."""

import asyncio
import json
from functools import partial

from cilia.bus.rpc.calls import serve_node
from cilia.client.session import Session
from cilia.contracts.agent import AGENT_SECRETS_WAIT
from cilia.contracts.gateway_labels import replica_labels
from cilia.contracts.gateways import AGENT_GATEWAY_AWAIT, GATEWAYS, GatewayReplica, GatewayReplicas
from cilia.contracts.loadbalancer import LOADBALANCER_DELETE, DeleteServices, GetObjects
from cilia.contracts.messages import Empty
from cilia.contracts.principals import ELECTED, SERVICES
from cilia.contracts.replicas import ReplicaStatus
from cilia.contracts.secrets import POLICY_SECRET_FETCH, POLICY_SECRET_LIST, FetchSecrets, ListSecrets
from laboratory.certificates import secret_manifest, self_signed
from laboratory.requests import ask, publish, register
from laboratory.wait import wait_until
from tests.fakes.clock import end
from tests.services.test_permissions import secure as secure
from tests.services.test_secrets import run, wait_warning
from tests.unit.loadbalancer.gateways import EDGE, EDGE_KEY, GROUP, gateway, manifest
from tests.unit.loadbalancer.world import text_of

NAME = "vault/a"
TERMS = {"from": [{"group": GROUP, "kind": "Gateway", "namespace": "shop"}], "to": [{"group": "", "kind": "Secret"}]}


async def test_only_a_replicas_node_gets_its_key_and_only_while_the_grant_exists(secure):
    async def fetch(node="n1", gateway=EDGE):
        return await (one if node == "n1" else two).call(POLICY_SECRET_FETCH, FetchSecrets(node, {NAME: 0}, gateway))

    async def is_served():
        parts = await Session(ann, "test").read(GATEWAYS)
        return any(getattr(each.value, "certificates", ()) and not each.value.is_closed for each in parts.values())

    async def is_leading(component):
        return (await ask(ann, component, "status", Empty(), ReplicaStatus)).leading or component not in ELECTED

    async def is_denied():
        return (await fetch()).denied == (NAME,)

    async with (
        secure.connected("admin.ann") as ann,
        secure.connected("agent.n1") as one,
        secure.connected("agent.n2") as two,
    ):
        for component in SERVICES:  # the first Gateway is refused until they all have a leader
            await wait_until(partial(is_leading, component))
        await ask(ann, "loadbalancer", "get", GetObjects(), Empty)
        await run(
            secure, "apply -f -", text=text_of(gateway(NAME), manifest("ReferenceGrant", "keys", "vault", **TERMS))
        )
        for number, served in enumerate((EDGE, "shop/other"), 1):
            node = await register(ann, f"n{number}", f"192.0.2.{number}")
            await publish(ann, f"n{number}", 1, node.incarnation, *map(str, replica_labels(served)))
        await wait_warning(ann, "loadbalancer", NAME)
        assert not await is_served()

        calls = AGENT_SECRETS_WAIT.handled_by(lambda _: asyncio.sleep(0, Empty()))
        calls |= AGENT_GATEWAY_AWAIT.handled_by(
            lambda asked: asyncio.sleep(0, GatewayReplicas((GatewayReplica("", asked.sequence),)))
        )
        agents = [asyncio.create_task(serve_node(*each, calls)) for each in ((one, "n1"), (two, "n2"))]
        items = self_signed("a.test", days=3)
        secret = secret_manifest(NAME, items | {"token": b"x"}) | {"type": "kubernetes.io/tls"}
        await run(secure, "secret apply -f - --wait", text=json.dumps(secret))
        assert await is_served()
        await end(*agents)
        await wait_warning(ann, "loadbalancer", f"secret {NAME} expires on")
        assert [each.items for _, each in (await fetch()).changed] == [items]
        assert [each.users for each in (await ann.call(POLICY_SECRET_LIST, ListSecrets())).secrets] == [(EDGE_KEY,)]
        for asking in (("n2", EDGE), ("n2", "shop/other"), ("n1", "")):
            reply = await fetch(*asking)
            assert (reply.changed, reply.denied) == ((), (NAME,))

        deleted = await ann.call(LOADBALANCER_DELETE, DeleteServices(("ReferenceGrant/vault/keys",), "ann"))
        assert f"this change affects {EDGE_KEY}" in str(deleted.warnings)
        await wait_until(is_denied)
        assert not await is_served()
    assert secure.violations() == []
