"""Requests the state of WireGuard encryption from the ipam component, and formats it as text."""

from typing import Final

from cilia.client.session import Session
from cilia.contracts.encryption import IPAM_ENCRYPTION_STATUS, EncryptionStatus, Phase, Plan, Rotation, Step
from cilia.contracts.messages import Empty, ProblemCode
from cilia.runtime.errors import Failure, Refused, Unavailable
from cilia.runtime.text.lists import MAX_NAMES

REPLY_SECONDS: Final = 3.0
_STATE_TEXTS: Final = {
    Phase.OFF: "off",
    Phase.STRICT: "on for pod traffic",
    Phase.NODES_STRICT: "on for pod and node-to-node traffic",
}
_ENABLE_TEXTS: Final = {
    Phase.KEYS: "nodes lower their pods' MTU and create keys",
    Phase.PEERS: "nodes exchange public keys",
    Phase.HANDSHAKES: "nodes test handshakes with each other",
    Phase.SENDING: "nodes start to encrypt pod traffic",
    Phase.STRICT: "nodes start to drop unencrypted pod traffic",
    Phase.NODES_READY: "nodes start to accept encrypted node-to-node traffic",
    Phase.NODES_SENDING: "nodes start to encrypt node-to-node traffic",
    Phase.NODES_STRICT: "nodes start to drop unencrypted node-to-node traffic",
}
_DISABLE_TEXTS: Final = {
    Phase.NODES_SENDING: "nodes accept unencrypted node-to-node traffic again",
    Phase.NODES_READY: "nodes stop encrypting node-to-node traffic",
    Phase.STRICT: "nodes return to encrypting only pod traffic",
    Phase.SENDING: "nodes accept unencrypted pod traffic again",
    Phase.HANDSHAKES: "nodes stop encrypting pod traffic",
    Phase.PEERS: "nodes prepare to delete their keys",
    Phase.KEYS: "nodes prepare to delete their keys",
    Phase.OFF: "nodes delete their keys and restore their pods' MTU",
}
_ROTATION_TEXTS: Final = {
    Rotation.KEYS: "nodes create new keys",
    Rotation.PEERS: "nodes exchange the new public keys",
    Rotation.HANDSHAKES: "nodes test handshakes with the new keys",
    Rotation.SENDING: "nodes start to use the new keys",
    Rotation.IDLE: "nodes delete the old keys",
}


def describe_plan(plan: Plan) -> str:
    """Return the state of a settled plan, or else the change and its current step."""
    previous, step = plan.previous, plan.step
    if plan.is_settled:
        return _STATE_TEXTS.get(step.phase, step.phase.value)
    if step.phase.rank > previous.phase.rank:
        return f"enabling: {_ENABLE_TEXTS[step.phase]}"
    if step.phase.rank < previous.phase.rank:
        return f"disabling: {_DISABLE_TEXTS[step.phase]}"
    if step != previous:
        return f"rotating keys: {_ROTATION_TEXTS[step.rotation]}"
    if step == plan.target:
        return f"{_STATE_TEXTS.get(step.phase, step.phase)}: nodes apply changed settings"
    if step.phase is plan.target.phase:
        return "rotating keys: waiting for the next step"
    change = "enabling" if plan.target.phase.includes(step.phase) else "disabling"
    return f"{change}: waiting for the step after '{step.phase}'"


def format_step(step: Step) -> str:
    """Return the phase, followed by the number and step of the latest key rotation, if any."""
    if step.phase is Phase.OFF or not step.key_step:
        return step.phase.value
    finished = step.key_step // len(Rotation)
    if step.rotation is Rotation.IDLE:
        return f"{step.phase} (rotation {finished})"
    return f"{step.phase} (rotation {finished + 1}: {step.rotation.name.lower()})"


def list_stragglers(status: EncryptionStatus) -> str:
    """Return the first stragglers with their reasons, and the number of the others."""
    named = [f"{each.name} ({each.reason})" for each in status.stragglers[:MAX_NAMES]]
    more = status.waiting - len(named)
    return ", ".join(named) + (f" and {more:,} more" if more > 0 else "")


async def find_status(session: Session) -> EncryptionStatus | None:
    """Request the status once; return None if ipam is down, or the call is not permitted."""
    try:
        response = await poll_status(session)
    except Refused:
        return None
    return None if isinstance(response, Failure) else response


async def poll_status(session: Session) -> EncryptionStatus | Failure:
    """Request the status once. A temporary error is returned instead of raised."""
    try:
        return await session.call(IPAM_ENCRYPTION_STATUS, Empty(), timeout=REPLY_SECONDS)
    except Unavailable as error:
        return error
    except Refused as error:
        if error.problem.code not in (ProblemCode.UNAVAILABLE, ProblemCode.BUSY):
            raise
        return error
