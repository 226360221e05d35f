"""A real cluster's messages match the AsyncAPI document, and NATS' client discovers it."""

import asyncio
import json
import os
import zlib
from contextlib import AsyncExitStack

import msgspec
import pytest

from cilia.bus import BusConfig, connect_bus
from cilia.cli.localcluster.cluster import hubble_with_history
from cilia.cli.localcluster.single_process import MERGED_COMPONENTS
from cilia.contracts.catalog import all_calls
from cilia.contracts.messages import Empty
from cilia.contracts.permissions import Permissions, is_inbox
from cilia.contracts.watches import Watch
from cilia.runtime.pki.directory import NATS_CONFIG
from laboratory.asyncapi import BusDocument
from laboratory.cluster import LocalCluster
from laboratory.policies import Policies
from laboratory.traffic.attempts import reaches_icmp
from laboratory.wait import wait_until
from tools.tree import ROOT

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
POLICY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: misspelt, namespace: shop}
spec: {endpointSelector: {}, ingress: [{}]}
"""
COMMANDS = f"""\
policy apply -f {ROOT}/examples/shop --wait
service apply -f {ROOT}/examples/services --wait
policy explain shop/frontend shop/db 5432/TCP
policy blame shop/frontend shop/db 5432/TCP
policy get --endpoint shop/db
policy list
policy history
service get shop/frontend
service trace --from shop/db --to shop/frontend:80
map get --node node1 endpoints
label ep db -n shop tier=backend
monitor --last 9
flows -n shop
policy undo --wait"""


@pytest.fixture(scope="module")
def cluster():
    """A cluster with TLS, in which ``admin.witness`` may use every subject."""
    name = f"asyncapi-{os.getpid()}"
    cluster = LocalCluster.up(name, nodes=2, single_process=True, secure=True, hubble=hubble_with_history(name))
    try:
        run_command(cluster, "pki issue observer.bob admin.witness")
        config = cluster.layout.credentials / "nats" / NATS_CONFIG
        settings = json.loads(config.read_text())
        (witness,) = (each for each in settings["authorization"]["users"] if each["user"].endswith("CN=admin.witness"))
        witness["permissions"] = Permissions((">",), (">",)).settings()
        config.write_text(json.dumps(settings))
        cluster.take_credentials(restart_etcd=False)
        yield cluster
    finally:
        cluster.down()


@pytest.fixture
async def bus(cluster):
    config = BusConfig(urls=(cluster.layout.nats,), tls=cluster.layout.credentials / "admin.witness")
    async with AsyncExitStack() as stack:
        with cluster.entered():
            bus = await stack.enter_async_context(
                connect_bus(config, cluster=cluster.layout.name, name="admin.witness")
            )
        await wait_until(lambda: bus.may_subscribe(">"))
        yield bus


def run_command(cluster, command):
    done = Policies(cluster).cilia(*command.split())
    is_denial = done.returncode == 1 and command.startswith(("policy explain", "policy blame", "service trace"))
    assert done.returncode == 0 or is_denial, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


async def ask(bus, subject, **request):
    """Send plain JSON, with a reply subject that node1's agent may use too."""
    replies, inbox = asyncio.Queue(), ".node1.".join(bus.new_inbox().rsplit(".", 1))
    async with bus.subscribed(inbox, replies.put), asyncio.timeout(30):
        await bus.publish(subject, json.dumps(request).encode(), reply=inbox)
        return json.loads((await replies.get()).data or "null")


def decode(payload):
    if payload.startswith((b"{", b"x")):  # x is the first byte of zlib's header
        return json.loads(payload if payload.startswith(b"{") else zlib.decompress(payload))
    return json.loads(msgspec.json.encode(msgspec.msgpack.decode(payload)))


async def exercise(cluster, bus):
    frontend = await asyncio.to_thread(cluster.pod, "node1", "shop", "frontend", {"app": "frontend"})
    db = await asyncio.to_thread(cluster.pod, "node2", "shop", "db", {"app": "db"})
    await bus.publish(bus.subjects.observe(), b'{"seconds": 60}')
    await bus.publish(bus.subjects.observe(), b'{"seconds": 60, "name": "mine"}')
    await wait_until(lambda: reaches_icmp(frontend, db.ipv4))
    for command in COMMANDS.splitlines():
        await asyncio.to_thread(run_command, cluster, command)
    for call in all_calls():
        if call.request is Empty and call.component == "agent":
            await ask(bus, bus.subjects.node("node1", call.name))
        elif call.request in (Empty, Watch) and call.component in MERGED_COMPONENTS:
            await ask(bus, bus.subjects.request(call.component, call.name))
    await asyncio.to_thread(cluster.restart, "agent/node2")


async def test_every_message_on_the_bus_matches_the_asyncapi_document(cluster, bus):
    document, captured = BusDocument(), []
    subscription = await bus.subscribe_inline(">", captured.append)
    await exercise(cluster, bus)
    await bus.unsubscribe(subscription)
    asked, seen, errors = {}, set(), set()
    for message in captured:
        is_reply = is_inbox(message.subject)
        operation = asked.get(message.subject) if is_reply else document.find_operation(message.subject)
        if operation and message.data:
            asked[message.reply], payload = operation, decode(message.data)
            seen.add((operation, is_reply))
            errors.update(document.find_errors(operation, payload, is_reply=is_reply))
            assert not (is_reply and "ignored" in payload), (operation, payload)
        elif not is_reply and ".request.history." not in message.subject:  # private to hubble's replicas
            errors.add(f"{message.subject} is not in the document")
    answered = {name for name, is_reply in seen if is_reply}
    print(f"{len(captured)} messages of {len(dict(seen))} operations, {len(answered)} with replies")
    assert not errors, "\n".join(sorted(errors))
    assert {
        "policy.apply",
        "identity.publish",
        "ipam.register",
        "agent.flows",
        "identity.watch-pods",
        "snapshot.nodes",
    } <= answered
    assert {"ack", "observe", "flow.stream", "events", "delta.endpoints"} <= dict(seen).keys()
    assert len(answered) >= 60


async def test_policy_is_not_stored_if_dry_run_is_misspelt_and_replies_name_unknown_fields(cluster, bus):
    subject, request = bus.subjects.request("policy", "apply.witness"), {"text": POLICY, "author": "witness"}
    assert (await ask(bus, subject, **request, dryRun=True))["problem"]["field"] == "dryRun"
    assert (await ask(bus, subject, **request, dry_run=True, colour=1)).keys() == {"ok", "ignored"}
    assert "misspelt" not in await asyncio.to_thread(run_command, cluster, "policy list")
    for subject in (
        bus.subjects.node("node1", "status"),
        *(bus.subjects.request(each, "status") for each in MERGED_COMPONENTS),
    ):
        assert (await ask(bus, subject, colour=1))["ignored"] == ["colour"]


def test_nats_service_client_discovers_every_component_of_a_single_process_as_an_observer(cluster, run_script):
    layout, document = cluster.layout, BusDocument()
    arguments = layout.nats, layout.credentials / "observer.bob", str(len(MERGED_COMPONENTS))
    found = run_script(("ip", "netns", "exec", layout.hub), "discover.js", *arguments)
    assert found.pop("errorCode") == 400
    for verb, (everyone, by_name, by_id) in found.items():
        assert {each["name"] for each in everyone} == {f"cilia-{name}" for name in MERGED_COMPONENTS}
        assert [each["name"] for each in by_name + by_id] == ["cilia-policy"] * 2
        for each in everyone:
            assert each["type"] == f"io.nats.micro.v1.{verb}_response"
            assert document.find_errors(f"discovery.{verb}.all", each, is_reply=True) == []
            for call in each.get("endpoints", ()):
                assert document.find_operation(call["subject"]) == f"{each['metadata']['component']}.{call['name']}"
    (summary,) = (each for each in found["stats"][2][0]["endpoints"] if each["name"] == "summary")
    assert (summary["last_error"], summary["queue_group"]) == ("invalid", "policy")
    assert summary["processing_time"] > 0
