"""Errors of the agent.

::

    AgentError
    +-- PoolExhausted          no free pod address on this node
    +-- UnknownBlock           an address lies in none of this node's blocks
    +-- AddressTaken           the requested address is not available
    +-- NodeDraining           the node takes no new pods
    +-- NoEndpointId           all 65,535 endpoint IDs are in use
    +-- UnknownEndpoint        no local endpoint has that ID or name
    +-- EndpointConflict       the endpoint exists with other labels or addresses
    +-- NameTaken              the pod's name belongs to another network namespace
    +-- BadField               a field of a request has an impossible value
    +-- InterfaceTaken         the pod already has a device with the requested name
    +-- LinkFailed             the kernel refused a link, an address or a route
    |   +-- DefaultRouteTaken  the pod is on another network, which has its default route
    +-- RecordWriteFailed      a new endpoint's record cannot be written to disk
    +-- NoPolicySlot           the node already has 4,095 local identities
    +-- PatternsDoNotFit       an identity's DNS name patterns exceed their maps
    +-- PolicyDoesNotFit       an identity's entries exceed what is free in cilia_policy
    +-- NetworksNotIsolated    an identity's policy lacks the isolation of its Docker networks
    +-- RulesNotInEnvoy        Envoy has not confirmed an identity's HTTP or TLS rules
    +-- CallTimedOut           a step of a call took longer than its caller would wait

    CannotStart                (a Failure) the node's devices or programs cannot be set up
    AgentAlreadyRunning        (a Failure) the node has an agent already
    StateOwnerMismatch         (a Failure) the state directory is another node's
"""

from pathlib import Path

from cilia.contracts.ids import Identity, NodeName
from cilia.runtime.errors import Failure


class CannotStart(Failure):
    """The data plane cannot be set up. Pods keep using the programs that are already attached."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"failed to set up the node's data plane: {reason}")


class AgentAlreadyRunning(Failure):
    """Another agent holds a resource that must not be shared. ``pid`` is 0 if unknown."""

    def __init__(self, held: str, pid: int) -> None:
        who = f"another agent (process {pid})" if pid else "another agent"
        super().__init__(f"{who} is using {held}; stop it first")
        self.held = held
        self.pid = pid


class StateOwnerMismatch(Failure):
    """The state directory belongs to another node or cluster, whose pods must not be adopted."""

    def __init__(self, directory: str, owner: str, own: str) -> None:
        super().__init__(
            f"{directory} has the state of {owner}, but this agent is {own}. Start the agent with the previous node "
            "and cluster names, or with another state_directory. To rename a node, first run 'cilia-agent-teardown' "
            "with the previous names"
        )
        self.directory = directory
        self.owner = owner


class AgentError(Exception):
    """Base of this package's errors."""


class PoolExhausted(AgentError):
    """Every address of the node's blocks is in use."""

    def __init__(self, blocks: tuple[str, ...], used: int, reason: str = "") -> None:
        where = ", ".join(blocks) or "no address block"
        super().__init__(f"no free pod address: {used} in use in {where}{'; ' if reason else ''}{reason}")
        self.blocks = blocks
        self.used = used


class UnknownBlock(AgentError):
    """An address that an endpoint holds lies in none of the node's blocks."""

    def __init__(self, address: str, blocks: tuple[str, ...]) -> None:
        super().__init__(f"address {address} is outside this node's address blocks ({', '.join(blocks) or 'none'})")
        self.address = address


class AddressTaken(AgentError):
    """The address that a pod requests is not available."""

    def __init__(self, address: str, reason: str) -> None:
        super().__init__(f"address {address}: {reason}")
        self.address = address


class NodeDraining(AgentError):
    """An administrator has drained the node, so it accepts no new pods."""

    def __init__(self, node: NodeName) -> None:
        super().__init__(f"node {node} is drained and accepts no new pods; run 'cilia node undrain {node}'")
        self.node = node


class NoEndpointId(AgentError):
    """All endpoint ids are in use."""

    def __init__(self, limit: int) -> None:
        super().__init__(f"all {limit} endpoint IDs of this node are in use")
        self.limit = limit


class UnknownEndpoint(AgentError):
    """No endpoint of this node matches."""

    def __init__(self, field: str, value: str) -> None:
        super().__init__(f"no endpoint of this node has {field} {value!r}")
        self.field = field
        self.value = value


class NameTaken(AgentError):
    """Another pod already has this name."""

    def __init__(self, name: str, netns: str) -> None:
        super().__init__(f"endpoint {name} already exists in network namespace {netns}")
        self.name = name
        self.netns = netns


class EndpointConflict(AgentError):
    """The endpoint already exists, with a different value in one field."""

    def __init__(self, name: str, field: str, value: str) -> None:
        super().__init__(
            f"endpoint {name} already exists with different {field} ({value or 'none'}); nothing was changed"
        )
        self.field = field
        self.value = value


class BadField(AgentError):
    """A field of a request has an impossible value."""

    def __init__(self, field: str, value: object, reason: str) -> None:
        super().__init__(f"{field} {value!r}: {reason}")
        self.field = field
        self.value = str(value)


class InterfaceTaken(AgentError):
    """The pod already has a device with the requested name."""

    def __init__(self, interface: str, netns: str) -> None:
        super().__init__(f"network namespace {netns} already has a device {interface!r}")
        self.interface = interface


class LinkFailed(AgentError):
    """The kernel refused a step of connecting a pod."""

    def __init__(self, step: str, interface: str, netns: str, reason: str) -> None:
        super().__init__(f"{step} of {interface} in {netns or 'the host'} failed: {reason}")
        self.step = step
        self.interface = interface
        self.netns = netns


class DefaultRouteTaken(LinkFailed):
    """The pod is on another network already, which has its default route."""

    def __init__(self, interface: str, netns: str) -> None:
        super().__init__(
            "default route", interface, netns, "the container already has a default route from another network"
        )


class RecordWriteFailed(AgentError):
    """A new endpoint's record cannot be written. Without it, a restart would leak the endpoint."""

    def __init__(self, directory: Path, error: OSError) -> None:
        super().__init__(
            f"the node accepts no new pods: failed to write endpoint state to {directory}: {error.strerror}"
        )
        self.directory = directory


class NoPolicySlot(AgentError):
    """The node has more local identities than cilia_policy_slots can hold."""

    def __init__(self, identity: Identity, limit: int) -> None:
        super().__init__(
            f"cannot enforce policy for identity {identity}: this node has reached its limit of {limit} identities"
        )
        self.identity = identity
        self.limit = limit


class NetworksNotIsolated(AgentError):
    """An identity's policy lacks the isolation of its Docker networks."""

    def __init__(self, identity: Identity) -> None:
        super().__init__(
            f"the policy of identity {identity} does not isolate its Docker networks; "
            "upgrade the policy and identity components"
        )
        self.identity = identity


class PolicyDoesNotFit(AgentError):
    """An identity's entries do not fit into cilia_policy; its old policy stays enforced."""

    def __init__(self, identity: Identity, wanted: int, free: int) -> None:
        super().__init__(f"policy of identity {identity} needs {wanted} entries, but map cilia_policy has {free} free")
        self.identity = identity
        self.wanted = wanted
        self.free = free


class PatternsDoNotFit(AgentError):
    """An identity's name patterns cannot be stored; its old policy stays enforced."""

    def __init__(self, identity: Identity, reason: str) -> None:
        super().__init__(
            f"the DNS name patterns in the policy of identity {identity} do not fit into the BPF maps: {reason}"
        )
        self.identity = identity


class RulesNotInEnvoy(AgentError):
    """Envoy has not confirmed an identity's HTTP or TLS rules."""

    def __init__(self, identity: Identity) -> None:
        super().__init__(f"Envoy has not loaded the HTTP or TLS rules of identity {identity}; see 'cilia status'")


class CallTimedOut(AgentError):
    """A call timed out and was rolled back."""

    def __init__(self, step: str, seconds: float) -> None:
        super().__init__(f"{step} took longer than {seconds:g} s")
        self.step = step
        self.seconds = seconds
