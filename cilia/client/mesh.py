"""Sends requests to the mesh component, with retries during a leader change."""

import asyncio
from typing import Final

from cilia.client.session import Session
from cilia.contracts.calls import Call, Q, R
from cilia.contracts.mesh_service import MESH_SURVEY, MeshReport, RemoteReport
from cilia.contracts.messages import Empty, Problem, ProblemCode
from cilia.runtime.errors import Failure, NoResponders, Refused, Unavailable

MAX_ATTEMPTS: Final = 5
DELAY_SECONDS: Final = 1.0
REPLY_SECONDS: Final = 5.0


async def call_mesh(session: Session, call: Call[Q, R], message: Q) -> R:
    """Send a request to the mesh component. Retries are safe, because all its calls are idempotent.

    Raises:
        Refused, Unavailable: The request failed. The message names the cluster.
    """
    who, reason = f"the mesh component of {session.cluster}", ""
    for attempt in range(MAX_ATTEMPTS):
        await asyncio.sleep(DELAY_SECONDS if attempt else 0)
        try:
            return await session.call(call, message, timeout=REPLY_SECONDS)
        except NoResponders:
            reason = "no replica is running, or none is the leader; see docs/guides/mesh.md to start it"
        except Unavailable as error:
            reason = error.reason
        except Refused as refused:
            code, reason = refused.problem.code, refused.problem.message
            if code not in (ProblemCode.BUSY, ProblemCode.UNAVAILABLE):
                raise Refused(Problem(code, f"{session.cluster} refused the request: {reason}")) from None
    raise Unavailable(who, reason)


async def fetch_report(session: Session) -> MeshReport:
    """Return a cluster's report about itself and its remote clusters.

    Raises:
        Failure: The cluster reports another name. It could otherwise obtain the connection and the
            credentials of the cluster with that name.
    """
    report = await call_mesh(session, MESH_SURVEY, Empty())
    if report.membership.name != session.cluster:
        raise Failure(
            f"expected to reach cluster {session.cluster}, "
            f"but the cluster that responded is named {report.membership.name!r}"
        )
    return report


def remotes_of(report: MeshReport) -> dict[str, RemoteReport]:
    """Return the reports about the remote clusters, by name."""
    return {each.remote.membership.name: each for each in report.remotes}


def active_remotes(report: MeshReport) -> list[str]:
    """Return the names of the remote clusters, except those that are being disconnected."""
    return [name for name, each in remotes_of(report).items() if not each.remote.leave_seconds]
