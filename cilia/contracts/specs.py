"""The base class of the objects that the loadbalancer component stores."""

from typing import ClassVar

from cilia.contracts.messages import Message


class Spec(Message, frozen=True, kw_only=True, tag=True, tag_field="spec", omit_defaults=True):
    """A parsed and validated object."""

    kind: ClassVar[str]
    name: str
    namespace: str = ""
    is_imported: bool = False
    """The object comes from Kubernetes, which allocates ClusterIPs and NodePorts and lists all
    backends in EndpointSlices.
    """

    @property
    def key(self) -> str:
        """``<kind>/<namespace>/<name>``; a cluster-wide kind has no namespace."""
        return f"{self.kind}/{self.namespace}/{self.name}"

    def describe_ineffective(self) -> tuple[str, ...]:
        """Return a warning for each accepted part that the parser found to have no effect."""
        return ()
