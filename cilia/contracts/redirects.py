"""CiliumLocalRedirectPolicy objects, and how the table ``services`` carries them to the nodes.

A policy for a Service is part of that Service's row. A policy for an address has a row of its own,
without ClusterIPs. Each agent finds the backends among its own pods, so no table lists them.
"""

from typing import ClassVar, Final

from cilia.contracts.specs import Spec
from cilia.contracts.tables import Row

ROW_SUFFIX: Final = ".local-redirect"
"""Suffix of the key of a redirect policy's own row. It cannot collide with a Service, because a
Service's name has no dot.
"""


class RedirectPort(Row, frozen=True):
    """A port of a frontend, and the port on the local backends that receives its traffic."""

    protocol: int
    port: int
    target: int
    name: str = ""


class Redirect(Row, frozen=True):
    """A local redirect policy, with each frontend port paired with its backend port."""

    namespace: str
    name: str
    selector: str
    """Selects the backends among the pods of the namespace; empty selects all."""
    ports: tuple[RedirectPort, ...]
    skips_backends: bool = False
    """Traffic from the backends themselves is not redirected (``skipRedirectFromBackend``)."""
    address: str = ""
    """Address of the frontend; empty for the ClusterIPs of the Service."""


class RedirectSpec(Spec, frozen=True, kw_only=True):
    """``cilium.io/v2 CiliumLocalRedirectPolicy``. It has either an address or a Service."""

    kind: ClassVar[str] = "CiliumLocalRedirectPolicy"
    selector: str
    ports: tuple[RedirectPort, ...]
    """With ``is_for_all_ports`` these are the backend's ports, and ``port`` is 0."""
    address: str = ""
    service: str = ""
    """Name of a Service in the policy's namespace, which does not have to exist yet."""
    is_for_all_ports: bool = False
    skips_backends: bool = False

    @property
    def row_name(self) -> str:
        """Key of the row in the table ``services`` that carries the policy."""
        return f"{self.namespace}/{self.service or self.name + ROW_SUFFIX}"
