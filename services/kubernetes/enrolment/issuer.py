"""Issues certificates to this pod and to the nodes, and keeps the users of NATS up to date."""

import asyncio
import logging
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import msgspec
from aiohttp import web

from cilia.contracts.installation import ENROLMENT_PATH
from cilia.contracts.principals import SERVERS, Principal, Role
from cilia.contracts.subjects import Subjects
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import Unavailable
from cilia.runtime.files.disk import replace_file
from cilia.runtime.pki.directory import NATS_CONFIG, nats_config
from cilia.runtime.pki.issuer import serve_requests
from cilia.runtime.pki.renewal import holder_of
from cilia.runtime.pki.secret import renew_peer
from services.kubernetes.api.client import Client, Request
from services.kubernetes.api.objects import Part
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.resources import NODES, Resource
from services.kubernetes.enrolment.certificates import Files
from services.kubernetes.enrolment.config import Config
from services.kubernetes.enrolment.members import Member, agent_principal, nodes_by_principal, read_member
from services.kubernetes.enrolment.secrets import Keyring, ensure_secrets

log = logging.getLogger(__name__)

RELOAD_SECONDS: Final = 1.0
"""Delay after rewriting the NATS users, per 1,000 nodes or part thereof.

A reload takes nats-server a fifth of this time. Nodes that join together share one reload.
"""
TOKEN_REVIEWS: Final = Resource("authentication.k8s.io/v1", "TokenReview", "tokenreviews")
AUDIENCE: Final = "cilia-issuer"
ACCOUNT: Final = "cilia-agent"
NODE_NAME: Final = "authentication.kubernetes.io/node-name"
MAX_REVIEWS: Final = 16
"""Maximum number of concurrent TokenReviews. Further requests get HTTP 429."""


class Issuer:
    """Tracks the Secrets and Nodes. Nothing is revoked while the API server is down."""

    def __init__(self, client: Client, config: Config) -> None:
        self.nodes = Reflector(client, NODES, read_member, metadata_only=True)
        self.keyring: Keyring | None = None
        self.admitted: Mapping[Principal, Member] = {}
        self.is_serving = asyncio.Event()
        """Set once the certificates and configuration of nats-server have been written."""
        self._client, self.config = client, config
        self._members: dict[str, Member] = {}
        self._files: dict[Role, Files] = {}
        self._peers: Files = {}
        self._changed = Wakeup()

    async def refresh_credentials(self, config: Config) -> None:
        """Create or renew the Secrets and this pod's certificates, for the servers in ``config``.

        Raises:
            Unavailable: The API server does not respond, or rejects a request.
        """
        now = datetime.now(UTC)
        keyring = await ensure_secrets(self._client, config, now)
        self._peers = keyring.peer_signer.renew(Principal(Role.ETCD), self._peers, now)
        for role in (*SERVERS, Role.KEEPER):
            self._files[role] = keyring.signer.renew(Principal(role), self._files.get(role, {}), now)
            write_changed(config.directory / role, self._files[role])
        for role in SERVERS:
            write_changed(config.directory / role, {f"peers-{name}": data for name, data in self._peers.items()})
        self.config = config
        if keyring != self.keyring:
            self.keyring = keyring
            self._changed.set()

    async def sync_nats_users(self) -> None:
        """Keep one NATS user for each principal in the Secrets and for each Node's agent."""
        await self.nodes.complete.wait()
        with self.nodes.subscribe(lambda _: self._changed.set()):
            while True:
                await self._changed.wait()
                self._members |= self.nodes.objects
                await self._forget_deleted()
                if self.keyring:
                    self.admitted = nodes_by_principal(self._members.values())
                    agents = {principal: member.generation for principal, member in self.admitted.items()}
                    await asyncio.to_thread(self._write_users, {**self.keyring.generations, **agents})
                    self.is_serving.set()
                    await asyncio.sleep(RELOAD_SECONDS * (1 + len(agents) // 1000))

    async def _forget_deleted(self) -> None:
        """Remove Nodes whose deletion the API server confirms, because a list may be incomplete."""
        try:
            for name in self._members.keys() - self.nodes.objects.keys():
                if await self.nodes.is_gone(name):
                    del self._members[name]
        except Unavailable as error:
            log.warning("failed to check whether a Node was deleted, will retry: %s", error)
        if self._members.keys() - self.nodes.objects.keys():
            self._changed.set()

    def _write_users(self, generations: Mapping[Principal, str]) -> None:
        directory = self.config.directory / Role.NATS
        config = nats_config(directory, Subjects(self.config.cluster), dict(sorted(generations.items())))
        write_changed(directory, {NATS_CONFIG: msgspec.json.format(msgspec.json.encode(config), indent=1)})


def write_changed(directory: Path, files: Files) -> None:
    """Write only the files that have changed, because each write reloads nats-server."""
    directory.mkdir(parents=True, exist_ok=True)
    for name, data in files.items():
        if not (directory / name).exists() or (directory / name).read_bytes() != data:
            replace_file(directory / name, data)


class User(Part, frozen=True):
    """Owner of a token."""

    username: str = ""
    extra: dict[str, list[str]] | None = None


class TokenReviewStatus(Part, frozen=True):
    """Status of a TokenReview."""

    authenticated: bool = False
    audiences: tuple[str, ...] = ()
    user: User = User()


class TokenReviewResponse(Part, frozen=True):
    """The response to a TokenReview."""

    status: TokenReviewStatus = TokenReviewStatus()


def node_of(verdict: TokenReviewStatus, namespace: str) -> str:
    """Return the name of the node whose agent pod owns a token.

    Raises:
        web.HTTPForbidden: The token does not belong to an agent. The text has the reason.
    """
    account = f"system:serviceaccount:{namespace}:{ACCOUNT}"
    if not verdict.authenticated or AUDIENCE not in verdict.audiences:
        raise web.HTTPForbidden(text=f"the token is not valid for audience {AUDIENCE}")
    if verdict.user.username != account:
        raise web.HTTPForbidden(text=f"the token belongs to {verdict.user.username}, expected {account}")
    match (verdict.user.extra or {}).get(NODE_NAME):
        case [node]:
            return node
        case _:
            raise web.HTTPForbidden(text="the token is not bound to a pod on a node")


class EnrolmentServer:
    """The HTTPS server for certificate requests from nodes, and from the mesh gateway.

    A client cannot choose the node name. It presents its pod's service account token, and the API
    server reports which node runs that pod. If the client's certificate needs no renewal, the API
    server is not contacted.
    """

    def __init__(self, client: Client, config: Config, issuer: Issuer) -> None:
        self._client, self._config, self._issuer = client, config, issuer
        self._reviews = asyncio.Semaphore(MAX_REVIEWS)

    async def serve(self) -> None:
        """Serve until cancelled. Uses nats-server's certificate, which has the same addresses."""
        await self._issuer.is_serving.wait()
        handlers = {ENROLMENT_PATH: self._handle_request}
        await serve_requests(self._config.listen, self._config.directory / Role.NATS, self._renew_peer, handlers)

    def _renew_peer(self, shown: bytes, now: datetime) -> bytes:
        assert self._issuer.keyring is not None
        return renew_peer(self._issuer.keyring.authority_entries, shown, now)

    async def _handle_request(self, request: web.Request) -> web.Response:
        shown, keyring, now = holder_of(await request.read()), self._issuer.keyring, datetime.now(UTC)
        assert keyring is not None
        member = self._issuer.admitted.get(shown.principal) if shown else None
        if shown and member and shown.generation == member.generation and keyring.signer.is_current(shown, now):
            return web.Response(status=web.HTTPNoContent.status_code)
        node = await self._review_token(request.headers.get("Authorization", "").removeprefix("Bearer "))
        member = self._issuer.admitted.get(agent_principal(node))
        if member is None:
            raise web.HTTPForbidden(text=f"there is no Node {node}")
        if member.name != node:
            raise web.HTTPForbidden(
                text=f"Node {node} would get the certificate name {member.principal}, which Node {member.name} already uses"
            )
        log.info("issued a certificate", extra={"node": node, "to": request.remote})
        files = keyring.signer.issue(member.principal, member.generation, now)
        return web.Response(body=msgspec.json.encode(files), content_type="application/json")

    async def _review_token(self, token: str) -> str:
        if not token.isascii() or not token:
            raise web.HTTPForbidden(text="the service account token is missing")
        if self._reviews.locked():
            raise web.HTTPTooManyRequests(text="too many concurrent certificate requests; try again")
        spec = {"token": token, "audiences": [AUDIENCE]}
        body = {"apiVersion": TOKEN_REVIEWS.api_version, "kind": TOKEN_REVIEWS.kind, "spec": spec}
        try:
            async with self._reviews:
                review = await self._client.call(Request("POST", TOKEN_REVIEWS.path(), body=body), TokenReviewResponse)
        except Unavailable as error:
            raise web.HTTPServiceUnavailable(text=str(error)) from error
        return node_of(review.status, self._config.namespace)
