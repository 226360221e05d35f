"""Secrets from the command line to the agent's cache, under the real permissions."""

import asyncio
import json
import logging
from base64 import b64encode

import pytest
from msgspec.json import encode

from cilia.contracts.keys import Keys
from cilia.contracts.labels import NAMESPACE
from cilia.contracts.layer7 import SecretRef
from cilia.contracts.messages import Empty
from cilia.contracts.policies import ApplyPolicies, PoliciesChanged
from cilia.contracts.replicas import ReplicaStatus
from cilia.contracts.secrets import (
    MAX_SECRET_BYTES,
    ApplySecret,
    DeleteSecret,
    FetchSecrets,
    Secret,
    SecretChanged,
    SecretsFetched,
)
from cilia.runtime.errors import Refused
from cilia.store.kvstore import connect_kvstore
from cilia.store.kvstore.errors import NotAuthorised
from laboratory.certificates import secret_manifest, self_signed
from laboratory.command_line import cilia
from laboratory.programs.secured import as_client_of_etcd
from laboratory.requests import ask, publish, register
from laboratory.wait import wait_until
from services.agent.features.proxy.secrets import SecretCache
from services.policy.secrets.store import SecretStore, StoredSecret
from tests.fakes.clock import end
from tests.services.test_permissions import secure as secure

MARKER = b"open-sesame!"


def naming(*secrets):
    """Return a policy for the pods shop/web that names secrets of that namespace."""
    matches = [{"name": f"x-{name}", "secret": {"namespace": "shop", "name": name}} for name in secrets]
    ports = {"ports": [{"port": "80", "protocol": "TCP"}], "rules": {"http": [{"headerMatches": matches}]}}
    return {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": "web", "namespace": "shop"},
        "spec": {"endpointSelector": {"matchLabels": {"app": "web"}}, "ingress": [{"toPorts": [ports]}]},
    }


async def wait_warning(bus, service, text):
    async def is_shown():
        return text in "\n".join((await ask(bus, service, "status", Empty(), ReplicaStatus)).warnings)

    await wait_until(is_shown)


async def run(secure, words, *, text="", code=0, person="admin.ann"):
    options = ("--nats", secure.stage.nats.url, "--cluster", "test", "--tls", str(secure.pki.path / person))
    done = await asyncio.to_thread(cilia, *options, *words.split(), text=text)
    assert done.returncode == code, done.stderr
    return done.stdout + done.stderr


@pytest.fixture
async def cache(secure):
    """The cache of n1, whose pod needs shop/a and shop/b. The pod of n2 needs no secret."""
    async with secure.connected("admin.ann") as ann, secure.connected("agent.n1") as agent:
        for number, app in enumerate(("web", "db"), 1):
            node = await register(ann, f"n{number}", f"192.0.2.{number}", has_envoy=True)
            await publish(ann, f"n{number}", 1, node.incarnation, f"k8s:app={app}", f"k8s:{NAMESPACE}=shop")
        request = ApplyPolicies(json.dumps(naming("a", "b")), author="ann")
        (change,) = (await ask(ann, "policy", "apply", request, PoliciesChanged)).changes
        assert "secret shop/a is missing" in str(change.warnings)
        cache = SecretCache(agent, "n1", {}, lambda: None)
        cache.set_wanted(SecretRef("shop", name) for name in "ab")
        task = asyncio.create_task(cache.run())
        yield cache
        await end(task)


async def test_node_tracks_secret_creation_rotation_and_deletion(secure, cache):
    items = self_signed("a.test", days=3)
    assert "expires on" in await run(secure, "secret apply -f -", text=json.dumps(secret_manifest("shop/a", items)))
    await wait_until(lambda: cache.values() == {"shop/a": items})
    listed = " ".join((await run(secure, "get secrets", person="observer.eve")).split())
    assert "shop/a tls.crt,tls.key in 2d shop/web ann shop/b (missing) - shop/web" in listed
    async with secure.connected("observer.eve") as eve:
        await wait_warning(eve, "policy", "UTC\nsecret shop/b is missing; it is needed by policy shop/web")
    create = "create secret generic a -n shop --from-file x=-"
    assert "already exists" in await run(secure, create, text="2", code=1)
    await run(secure, f"{create} --replace", text="2")
    await wait_until(lambda: cache.values() == {"shop/a": {"x": b"2"}})

    # Without a notification, and too large for one response.
    store, large = SecretStore(secure.stage.kvstore, Keys("test")), {"x": bytes(MAX_SECRET_BYTES)}
    for name in ("shop/a", "shop/b"):
        await store.write(name, StoredSecret(Secret(name, large)), await store.read())
    await wait_until(lambda: cache.values() == {"shop/a": large, "shop/b": large})

    assert "needed by policy shop/web" in await run(secure, "secret delete shop/a shop/b")
    await wait_until(lambda: not cache.values())
    assert (len(cache.problems()), secure.violations()) == (2, [])


async def test_only_the_node_that_needs_a_secret_can_read_it(secure, cache, caplog):
    async def note(message):
        if MARKER in message.data or b64encode(MARKER) in message.data:
            subjects.append(message.subject)

    subjects, keys = [], Keys("test")
    caplog.set_level(logging.DEBUG)
    await secure.stage.bus.subscribe(">", note)
    await secure.stage.bus.flush()
    async with secure.connected("admin.ann") as ann:
        await ask(ann, "policy", "secret-apply", ApplySecret(Secret("shop/a", {"x": MARKER}), "ann"), SecretChanged)
    await wait_until(lambda: cache.values() and len(subjects) > 1)
    async with secure.connected("agent.n2") as other, secure.connected("observer.eve") as eve:
        reply = await ask(other, "policy", "secret-fetch", FetchSecrets("n2", {"shop/a": 0}), SecretsFetched)
        assert (reply.changed, reply.denied) == ((), ("shop/a",))
        for bus in (other, eve):
            assert not any([await bus.may_subscribe(subject) for subject in subjects])
            for call, request in (
                ("fetch", FetchSecrets("n1", {"shop/a": 0})),
                ("delete", DeleteSecret("shop/a", "n2")),
            ):
                with pytest.raises(Refused, match="forbidden"):
                    await ask(bus, "policy", f"secret-{call}", request, Empty)
    records, _ = await secure.stage.kvstore.range("cilia/")
    assert [each.key for each in records if encode(MARKER) in each.value] == []
    async with connect_kvstore(as_client_of_etcd(secure.stage.etcd, secure.pki, "operator")) as etcd:
        with pytest.raises(NotAuthorised):
            await etcd.range(keys.policy_secrets)
    assert not any(each.decode() in caplog.text for each in (MARKER, b64encode(MARKER)))
