"""A signed request is served only on a subject that ends with its caller's name."""

import asyncio
import json

import nats
import pytest

from cilia.bus import BusConfig, connect_bus
from cilia.bus.rpc.calls import serve
from cilia.cli.localcluster.credentials import make_credentials
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.policies import ApplyPolicies
from laboratory.programs.secured import as_client_of, start_secure_nats
from laboratory.programs.servers import start_nats
from tests.fakes.clock import end

SUBJECT = "cilia.v1.test.request.policy.apply"


async def apply(request):
    return Problem(ProblemCode.BUSY, request.author)


async def ask(client, subject, **request):
    """Send a request as soon as the service has subscribed."""
    async with asyncio.timeout(30):
        while True:
            try:
                return json.loads((await client.request(subject, json.dumps(request).encode(), timeout=30)).data)
            except nats.errors.NoRespondersError:
                await asyncio.sleep(0.02)


async def test_without_tls_author_in_nats_subject_must_be_present_and_match_request(tmp_path):
    with start_nats(tmp_path) as server:
        async with (
            connect_bus(BusConfig(urls=(server.url,)), cluster="test", name="policy.a") as bus,
            await nats.connect(server.url) as client,
        ):
            serving = asyncio.create_task(serve(bus, "policy", {"apply": (ApplyPolicies, apply)}))
            try:
                assert (await ask(client, f"{SUBJECT}.ann", text="", author="ann"))["ok"]["message"] == "ann"
                with pytest.raises(nats.errors.NoRespondersError):
                    await client.request(SUBJECT, b'{"text": "", "author": "ann"}', timeout=30)
                assert (await ask(client, f"{SUBJECT}.bob", text="", author="ann"))["problem"]["code"] == "forbidden"
            finally:
                await end(serving)


async def test_with_tls_admin_cannot_forge_author_by_omitting_it_from_nats_subject(tmp_path):
    pki = make_credentials(tmp_path / "pki", "test", "admin.ann")
    with start_secure_nats(tmp_path, pki) as server:
        async with (
            connect_bus(as_client_of(server, pki, "policy"), cluster="test", name="policy.a") as bus,
            connect_bus(as_client_of(server, pki, "admin.ann"), cluster="test", name="admin.ann") as admin,
        ):
            serving = asyncio.create_task(serve(bus, "policy", {"apply": (ApplyPolicies, apply)}))
            try:
                assert "ok" in await ask(admin._client, f"{SUBJECT}.ann", text="", author="ann")
                with pytest.raises(nats.errors.NoRespondersError):
                    await admin._client.request(SUBJECT, b'{"text": "", "author": "bob"}', timeout=30)
            finally:
                await end(serving)
