"""Handles certificate requests from nodes.

A client cannot choose the node name. It presents its pod's service account token, and the API
server reports which node runs that pod. If the client's certificate needs no renewal, the API
server is not contacted.
"""

import asyncio
import logging
from datetime import UTC, datetime
from typing import Final

import msgspec
from aiohttp import web

from cilia.contracts.installation import ENROLMENT_PATH
from cilia.contracts.principals import Role
from cilia.runtime.errors import Unavailable
from cilia.runtime.net.tls import Credentials
from services.kubernetes.api.client import Client, Request
from services.kubernetes.api.objects import Part
from services.kubernetes.api.resources import Resource
from services.kubernetes.enrolment.certificates import holder_of
from services.kubernetes.enrolment.config import Config
from services.kubernetes.enrolment.issuer import Issuer
from services.kubernetes.enrolment.members import agent_principal

log = logging.getLogger(__name__)

TOKEN_REVIEWS: Final = Resource("authentication.k8s.io/v1", "TokenReview", "tokenreviews")
AUDIENCE: Final = "cilia-issuer"
ACCOUNT: Final = "cilia-agent"
NODE_NAME: Final = "authentication.kubernetes.io/node-name"
MAX_REVIEWS: Final = 16
"""Maximum number of concurrent TokenReviews. Further requests get HTTP 429."""
MAX_BYTES: Final = 8192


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
    """The HTTPS server for certificate requests from nodes."""

    def __init__(self, client: Client, config: Config, issuer: Issuer) -> None:
        self._client, self._config, self._issuer = client, config, issuer
        self._reviews = asyncio.Semaphore(MAX_REVIEWS)

    async def serve(self) -> None:
        """Serve until cancelled. Uses nats-server's certificate, which has the same addresses."""
        await self._issuer.is_serving.wait()
        application = web.Application(client_max_size=MAX_BYTES)
        application.router.add_post(ENROLMENT_PATH, self._handle_request)
        runner = web.AppRunner(application, access_log=None, shutdown_timeout=1, keepalive_timeout=10)
        await runner.setup()
        host, _, port = self._config.listen.rpartition(":")
        tls = Credentials(self._config.directory / Role.NATS).server_context()
        try:
            await web.TCPSite(runner, host, int(port), ssl_context=tls).start()
            await asyncio.Event().wait()
        finally:
            await runner.cleanup()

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
