"""The agent's ``cni.*`` settings."""

from msgspec import Struct

from services.agent.base.validation import refuse


class CniConfig(Struct, frozen=True, kw_only=True):
    """Installation of the CNI plugin, which container runtimes call to connect containers."""

    configuration: str = ""
    """File to which the agent writes the CNI configuration, such as
    ``/etc/cni/net.d/05-cilia.conflist``. If empty, no configuration is written.
    """
    programs: str = "/opt/cni/bin"
    """Directory in which the runtime looks for CNI plugins. The agent installs ``cilia-cni`` there
    if ``cni.configuration`` or ``cni.hooks`` is set.
    """
    network: str = "cilia"
    """Name of the network in the CNI configuration."""
    chained: tuple[str, ...] = ()
    """CNI plugins that run after ``cilia-cni``, such as ``portmap``. ``bandwidth`` is refused,
    because ``cilia-cni`` limits rates itself.
    """
    hooks: str = ""
    """Directory for the OCI hook through which podman passes its containers' annotations, such as
    ``/usr/share/containers/oci/hooks.d``. If empty, no hook is installed. It cannot be combined
    with ``kubernetes.enabled``.
    """

    def __post_init__(self) -> None:
        if "bandwidth" in self.chained:
            refuse("cni.chained", "bandwidth", "pod traffic bypasses this plugin; cilia-cni limits bandwidth itself")
