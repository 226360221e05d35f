"""The HTTP side of the fake Kubernetes API server: writes, paginated lists, watches and faults."""

import asyncio
import re
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from aiohttp import web

from cilia.runtime.concurrency.notify import Broadcast
from laboratory.kubernetes.fake_api.patches import merge
from laboratory.kubernetes.fake_api.storage import Json, Refusal, Storage, key_of, plural_of

PATH: Final = re.compile(
    r"/(?:api|apis/(?P<group>[^/]+))/[^/]+(?:/namespaces/(?P<namespace>[^/]+)(?=/))?"
    r"/(?P<plural>[^/]+)(?:/(?P<name>[^/]+))?(?:/(?P<of>status|eviction))?"
)
VERBS: Final = {"POST": "create", "PUT": "update", "PATCH": "patch", "DELETE": "delete"}
WITH_STATUS: Final = ("nodes", "services", "pods")
"""Built-in kinds with a status subresource. Custom kinds declare theirs in the CRD."""
DEFINITIONS: Final = "customresourcedefinitions"
ACCEPT_ROUNDS: Final = 5
"""Rounds of the loop in which asyncio accepts a connection; it leaks one if the server closes."""


class Call(NamedTuple):
    """A request, described by its RBAC verb, resource, name and subresource."""

    verb: str
    plural: str
    key: str
    of: str
    query: Mapping[str, str]


Fault = Callable[[Call, web.BaseRequest], Awaitable[web.StreamResponse | None]]
"""Returns a response in place of the server's, or None to let the server handle the request."""


@dataclass
class FakeApiServer:
    """A fake API server on 127.0.0.1, which runs in the caller's event loop.

    Attributes:
        calls: All requests received, in order.
        faults: Called in order for each request.
        token: The only valid bearer token.
        needs_definitions: Kinds of cilium.io exist only after their CRD is created.
        is_silent: Open watches stop sending events, and never end.
        watching: Number of open watches.
    """

    kubeconfig: Path
    calls: list[Call] = field(default_factory=list)
    faults: list[Fault] = field(default_factory=list)
    token: str = "first"
    needs_definitions: bool = False
    is_silent: bool = False
    watching: int = 0
    port: int = 0

    def __post_init__(self) -> None:
        self._news = Broadcast()
        self.storage = Storage(self._news.notify)
        self._pages: dict[str, tuple[int, list[Json]]] = {}
        self._bookmarks = 0
        self._runner: web.ServerRunner | None = None

    @property
    def url(self) -> str:
        """Its address."""
        return f"http://127.0.0.1:{self.port}"

    @property
    def writes(self) -> list[Call]:
        """The create, update, patch and delete requests."""
        return [call for call in self.calls if call.verb in VERBS.values()]

    def apply(self, *objects: Json) -> None:
        """Create or replace objects. An object without a status keeps its previous status."""
        for body in objects:
            before = self.storage.objects[plural_of(body["kind"])].get(key_of(body), {})
            self.storage.put(
                plural_of(body["kind"]), {"status": before["status"], **body} if "status" in before else body
            )

    def get(self, kind: str, key: str) -> Json:
        """Return an object; an empty one if there is none."""
        return self.storage.objects[plural_of(kind)].get(key, {})

    def all(self, kind: str) -> dict[str, Json]:
        """Return the objects of a kind by key."""
        return dict(self.storage.objects[plural_of(kind)])

    def delete(self, kind: str, key: str) -> None:
        """Remove an object."""
        self.storage.delete(plural_of(kind), key)

    def bookmark(self) -> None:
        """Have all watches send a bookmark."""
        self._bookmarks += 1
        self._news.notify()

    def refuse(self, verb: str, plural: str, code: int, *, times: int = 1, retry_after: int = 0) -> None:
        """Refuse the next requests of a verb."""
        left = iter(range(times))

        async def fault(call: Call, _: web.BaseRequest) -> web.StreamResponse | None:
            if (call.verb, call.plural) != (verb, plural) or next(left, None) is None:
                return None
            return web.json_response(
                Refusal(code, "Ordered").status, status=code, headers={"Retry-After": str(retry_after)}
            )

        self.faults.append(fault)

    def issue_token(self, token: str) -> None:
        """Replace the valid token, and write it to the kubeconfig."""
        self.token = token
        entries = {
            "cluster": {"server": self.url, "insecure-skip-tls-verify": True},
            "user": {"token": token},
            "context": {"cluster": "a", "user": "a"},
        }
        listed = {f"{kind}s": [{"name": "a", kind: entry}] for kind, entry in entries.items()}
        self.kubeconfig.parent.mkdir(exist_ok=True)
        self.kubeconfig.write_bytes(msgspec.json.encode({"apiVersion": "v1", "current-context": "a", **listed}))

    def cut(self) -> None:
        """Break all connections."""
        for connection in self._runner.server.connections if self._runner and self._runner.server else ():
            if connection.transport is not None:
                connection.transport.abort()

    async def start(self) -> None:
        """Listen, on the same port as before."""
        server = web.Server(self._answer, handler_cancellation=True, access_log=None)
        self._runner = web.ServerRunner(server, shutdown_timeout=0.1)
        await self._runner.setup()
        self._listener = socket.create_server(("127.0.0.1", self.port))
        self.port = self._listener.getsockname()[1]
        await web.SockSite(self._runner, self._listener).start()

    async def stop(self) -> None:
        """Stop listening, and abort all connections."""
        if self._runner is not None:
            asyncio.get_running_loop().remove_reader(self._listener)
            for _ in range(ACCEPT_ROUNDS):
                await asyncio.sleep(0)
            self.cut()
            runner, self._runner = self._runner, None
            await runner.cleanup()

    async def _answer(self, request: web.BaseRequest) -> web.StreamResponse:
        try:
            call = self._admit(request)
            for fault in tuple(self.faults):
                if (response := await fault(call, request)) is not None:
                    return response
            if call.verb == "watch":
                self.watching += 1
                try:
                    return await self._watch(call, request)
                finally:
                    self.watching -= 1
            if call.verb == "list":
                return _json(self._list(call, request))
            if call.verb == "get":
                return _json(_shown(self.storage.get(call.plural, call.key), request))
            body = msgspec.json.decode(await request.content.read() or b"{}")
            return _json(self._write(call, body, is_strategic="strategic" in request.content_type))
        except Refusal as refusal:
            return web.json_response(refusal.status, status=refusal.code)

    def _admit(self, request: web.BaseRequest) -> Call:
        if request.headers.get("Authorization") != f"Bearer {self.token}":
            raise Refusal(401, "Unauthorized")
        if (path := PATH.fullmatch(request.path)) is None:
            raise Refusal(404, "NotFound")
        reading = "get" if path["name"] else "watch" if "watch" in request.query else "list"
        key = "/".join(filter(None, (path["namespace"], path["name"])))
        call = Call(VERBS.get(request.method, reading), path["plural"], key, path["of"] or "", dict(request.query))
        self.calls.append(call)
        is_defined = f"{call.plural}.cilium.io" in self.storage.objects[DEFINITIONS]
        if self.needs_definitions and path["group"] == "cilium.io" and not is_defined:
            raise Refusal(404, "NotFound")
        return call

    def _write(self, call: Call, body: Json, *, is_strategic: bool) -> Json:
        storage, plural = self.storage, call.plural
        if call.verb == "delete" or call.of == "eviction":
            storage.require(plural, call.key, body.get("deleteOptions", body).get("preconditions", {}))
            return storage.delete(plural, call.key)
        if call.verb == "create":
            body = merge(body, {"metadata": {"namespace": call.key or None}})
            if key_of(body) in storage.objects[plural]:
                raise Refusal(409, "AlreadyExists", body["metadata"]["name"])
            return storage.put(plural, body)
        before = storage.require(plural, call.key, body.get("metadata", {}))
        after = merge(before, body, is_strategic=is_strategic) if call.verb == "patch" else body
        if namespace := before["metadata"].get("namespace"):  # an update may name it only in the URL
            after = merge(after, {"metadata": {"namespace": namespace}})
        if call.of or self._has_status(plural):
            rest, status = (before, after.get("status")) if call.of else (after, before.get("status"))
            after = {key: value for key, value in {**rest, "status": status}.items() if value is not None}
        return storage.put(plural, after)

    def _has_status(self, plural: str) -> bool:
        versions = self.storage.objects[DEFINITIONS].get(f"{plural}.cilium.io", {}).get("spec", {}).get("versions", ())
        return plural in WITH_STATUS or any("status" in each.get("subresources", {}) for each in versions)

    def _list(self, call: Call, request: web.BaseRequest) -> Json:
        storage, token = self.storage, call.query.get("continue", "")
        if token:
            version, items = self._pages.pop(token, (0, []))
            storage.since(version)
        else:
            found = storage.objects[call.plural]
            version, items = storage.version, [found[key] for key in sorted(found)]
        limit = int(call.query.get("limit", len(items)))
        metadata = {"resourceVersion": str(version)}
        if len(items) > limit:
            metadata["continue"] = f"page-{len(self.calls)}"
            self._pages[metadata["continue"]] = version, items[limit:]
        return {"metadata": metadata, "items": [_shown(each, request, is_item=True) for each in items[:limit]]}

    async def _watch(self, call: Call, request: web.BaseRequest) -> web.StreamResponse:
        response, version, bookmarks = web.StreamResponse(), int(call.query["resourceVersion"]), self._bookmarks
        await response.prepare(request)
        with suppress(TimeoutError, ConnectionError):
            try:
                async with asyncio.timeout(int(call.query.get("timeoutSeconds", 1800))):
                    while not self.is_silent:
                        changes, version = self.storage.since(version), max(version, self.storage.version)
                        events = [
                            (each.type, _shown(each.object, request)) for each in changes if each.plural == call.plural
                        ]
                        if bookmarks != (bookmarks := self._bookmarks):
                            events.append(("BOOKMARK", {"metadata": {"resourceVersion": str(version)}}))
                        await (
                            response.write(b"".join(line(*each) for each in events)) if events else self._news.wait()
                        )
            except Refusal as refusal:
                await response.write(line("ERROR", refusal.status))
        if self.is_silent:
            await asyncio.Event().wait()
        return response


def line(kind: str, body: Json) -> bytes:
    """Return an event as a watch sends it."""
    return msgspec.json.encode({"type": kind, "object": body}) + b"\n"


def _json(body: Json) -> web.Response:
    return web.Response(body=msgspec.json.encode(body), content_type="application/json")


def _shown(body: Json, request: web.BaseRequest, *, is_item: bool = False) -> Json:
    """Return an object in the requested form. List items of built-in kinds omit ``kind``."""
    if "PartialObjectMetadata" in request.headers.get("Accept", ""):
        return {"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": body["metadata"]}
    if is_item and not request.path.startswith("/apis/cilium.io"):
        return {key: value for key, value in body.items() if key not in ("kind", "apiVersion")}
    return body


@asynccontextmanager
async def start_double(directory: Path) -> AsyncIterator[FakeApiServer]:
    """Run a fake API server during the block. Its kubeconfig is written to ``directory``."""
    double = FakeApiServer(directory / "kubeconfig")
    await double.start()
    try:
        double.issue_token(double.token)
        yield double
    finally:
        await double.stop()
