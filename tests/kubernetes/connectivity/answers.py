"""Answers the stand-in agents' commands from Cilia's state: ``python -m ... SOCKET``."""

import asyncio
import json
import sys
from typing import Final

from aiohttp import web

from cilia.client.api import Client, connect
from cilia.contracts.ids import Revision
from cilia.contracts.inspection import POLICY_SUMMARY
from cilia.contracts.messages import Empty
from cilia.contracts.realisation import POLICY_WAIT, WaitRealised
from cilia.contracts.watches import WATCH_POLICIES, WATCH_SERVICES

KINDS: Final = ("CiliumNetworkPolicy", "CiliumClusterwideNetworkPolicy", "CiliumCIDRGroup", "NetworkPolicy")
WAIT_SECONDS: Final = 30
"""The time that the test gives to Cilium."""


class Answers:
    """Handlers of the commands, each at the path of its first two words."""

    def __init__(self, client: Client) -> None:
        self._client = client

    async def get_revision(self, _: web.Request) -> web.Response:
        """Answer ``policy get`` with the newest revision."""
        return web.Response(text=str(await self._revision()))

    async def wait_for_policies(self, _: web.Request) -> web.Response:
        """Answer ``policy wait`` once all nodes enforce the policies that the API server has.

        The test expects one revision for each policy. Cilia's are etcd's, so its number is unused.
        """
        problem = "the policies are not imported"
        try:
            async with asyncio.timeout(WAIT_SECONDS):
                while difference := await _list_written() ^ await self._list_stored():
                    problem = f"not imported or not deleted: {sorted(difference)}"
                    await asyncio.sleep(0.2)
                call, revision = self._client.bus.call, await self._revision()
                for keys in (None, tuple(await self._client.list(WATCH_POLICIES))):  # keys add their secrets
                    request = WaitRealised(revision, keys=keys)
                    while not (realised := await call(POLICY_WAIT, request, timeout=WAIT_SECONDS)).complete:
                        problem = str(realised)
                        await asyncio.sleep(0.2)
        except TimeoutError:
            print(problem, flush=True)
            raise web.HTTPGatewayTimeout(text=problem) from None
        return web.Response()

    async def list_services(self, _: web.Request) -> web.Response:
        """Answer ``service list`` with each ClusterIP and port, and whether it has a backend."""
        return web.json_response(
            [
                {
                    "spec": {
                        "frontend-address": {"ip": address, "port": port.port},
                        "backend-addresses": [] if "no backends" in service.conditions else [{}],
                    }
                }
                for service in (await self._client.list(WATCH_SERVICES)).values()
                for address in service.cluster_ips
                for port in service.ports
            ]
        )

    async def _revision(self) -> Revision:
        return (await self._client.bus.call(POLICY_SUMMARY, Empty())).revision

    async def _list_stored(self) -> set[tuple[str, str, str]]:
        stored = (await self._client.list(WATCH_POLICIES)).values()
        return {(each.kind, each.namespace, each.name) for each in stored if each.kind in KINDS}


async def _list_written() -> set[tuple[str, str, str]]:
    command = ("kubectl", "get", ",".join(KINDS), "--all-namespaces", "--output=json")
    kubectl = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    items = json.loads((await kubectl.communicate())[0])["items"]
    return {(each["kind"], each["metadata"].get("namespace", ""), each["metadata"]["name"]) for each in items}


async def serve(socket: str) -> None:
    """Answer on a Unix socket for ever."""
    async with connect() as client:
        answers, application = Answers(client), web.Application()
        application.router.add_get("/policy/get", answers.get_revision)
        application.router.add_get("/policy/wait", answers.wait_for_policies)
        application.router.add_get("/service/list", answers.list_services)
        runner = web.AppRunner(application)
        await runner.setup()
        await web.UnixSite(runner, socket).start()
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(serve(sys.argv[1]))
