"""Messages of the recovery after etcd has lost data (docs/internals/recovery.md).

A *source* holds state that etcd only copies. Its name is ``kubernetes``, ``directory/<owner>``,
``cluster/<name>`` or ``node/<name>``, or begins with ``applied`` for the objects that only users
and backups have. Nodes keep their maps until every source is read again.
"""

from typing import Final, NamedTuple, Self

from cilia.contracts.calls import Call
from cilia.contracts.ids import NodeName
from cilia.contracts.kinds import KINDS
from cilia.contracts.messages import Empty, Message, NodeMessage

KUBERNETES: Final = "kubernetes"
APPLIED: Final = "applied"
"""The source of the policies that users applied directly: a backup, or the users' own files."""
APPLIED_EGRESS: Final = "applied-egress"
"""The same for egress gateway policies, which another component stores."""
APPLIED_SECRETS: Final = "applied-secrets"
APPLIED_SERVICES: Final = "applied-services"
"""The same for Services, and for all other kinds."""
SECRET: Final = "Secret"
"""The kind under which secrets are counted."""
_OWN_SOURCES: Final = {"CiliumEgressGatewayPolicy": APPLIED_EGRESS, SECRET: APPLIED_SECRETS}
DIRECTORY: Final = "directory/"
CLUSTER: Final = "cluster/"
NODE: Final = "node/"
CHECKPOINT_HEADER: Final = "Cilia-Checkpoint"
"""Header of an agent's requests, with its :class:`Checkpoint`."""


def source_of(kind: str) -> str:
    """Return the source that stands for the objects of a kind that users applied directly."""
    is_policy = kind in KINDS and KINDS[kind].owner == "policy"
    return APPLIED if is_policy else _OWN_SOURCES.get(kind, APPLIED_SERVICES)


class Checkpoint(NamedTuple):
    """The newest state of etcd that an agent has seen. An etcd without it has lost data."""

    revision: int = 0
    start: str = ""
    """ID of the latest start of a replica before that revision. A restored etcd soon reaches the
    same revision again, but with other starts.
    """

    def __str__(self) -> str:
        return f"{self.revision} {self.start}"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read the form of :meth:`__str__`. Any other text gives the empty checkpoint."""
        revision, _, start = text.partition(" ")
        return cls(int(revision), start) if revision.isdecimal() and len(revision) < 19 and start else cls()


class ListSources(NodeMessage, frozen=True):
    """``ipam.sources``: list the sources that a recovery waits for, and verify the checkpoint."""

    node: NodeName


class Sources(Message, frozen=True):
    """The cluster's sources, apart from nodes. Also the agent's call ``recovery-sources``."""

    names: tuple[str, ...] | None
    """None during a recovery, when the list may be incomplete. The list also has the marks
    ``stored/<kind>/<count>`` and ``used/<time>``, which agents keep and report like sources.
    """
    start: str = ""
    """The latest start in the sender's etcd, by which an agent recognises an unverified list."""
    history: int = 0
    """The history that the list is from. A new history may continue with the same start."""


class AskRecovery(Message, frozen=True):
    """The agent's call ``recovery``: report the node's progress in a history of etcd."""

    history: int
    with_nodes: bool = False
    was_deleted: bool = False
    """The other agents do not list this node, so it must hold back its pods and rejoin."""


class NodeRecovery(Message, frozen=True):
    """Response to :class:`AskRecovery`."""

    pending: str = ""
    """The state that the agent has yet to publish again; empty if it is done."""
    sources: tuple[str, ...] = ()
    nodes_revision: int = 0
    """Revision at which the agent's list of nodes last changed."""
    nodes: tuple[NodeName, ...] = ()
    """That list, if it was requested."""


class SkipSources(Message, frozen=True):
    """``ipam.skip``: end a recovery's wait for sources that are gone for good."""

    names: tuple[str, ...]


IPAM_SOURCES = Call("ipam", "sources", ListSources, Sources)
IPAM_SKIP = Call("ipam", "skip", SkipSources, Empty)
AGENT_RECOVERY = Call("agent", "recovery", AskRecovery, NodeRecovery)
AGENT_RECOVERY_SOURCES = Call("agent", "recovery-sources", Sources, Empty)
"""Give the node the list of sources that a later recovery must wait for."""
