"""Settings of ``cilia-control-plane``, which runs several components in one process. Each of those
components also has its own settings.
"""

from typing import Final

from msgspec import Struct

from cilia.runtime.diagnostics.logs import LogConfig
from cilia.runtime.diagnostics.metrics_tls import MetricsTls
from cilia.runtime.errors import BadConfig

REQUIRED: Final = ("ipam", "identity", "policy", "loadbalancer", "recorder", "operator")
COMPONENTS: Final = (*REQUIRED, "kubernetes", "mesh", "hubble")


class ProcessTelemetry(MetricsTls, frozen=True, kw_only=True):
    """Metrics and the health check of the whole process."""

    listen: str = ""
    """Address that serves ``/metrics`` and ``/healthz`` of all components together, as
    ``host:port``. If empty, they are not served.
    """


class Config(Struct, frozen=True, kw_only=True):
    """Runs several control-plane components in one process. It also takes their flags and
    variables: ``--log-level`` and ``CILIA_LOG_LEVEL`` apply to every component with that setting,
    ``--ipam.log-level`` and ``CILIA_IPAM__LOG_LEVEL`` only to ipam. In their values,
    ``{component}`` stands for the component's name. Files hold only the settings of components,
    as in ``--config /etc/cilia/{component}.toml``. ``--ipam.help`` lists the settings of ipam.
    """

    components: tuple[str, ...] = REQUIRED
    """Components to run. ``kubernetes``, ``mesh`` and ``hubble`` can be added. A default component
    that is left out must run in another process.
    """
    log: LogConfig = LogConfig()
    telemetry: ProcessTelemetry = ProcessTelemetry()

    def __post_init__(self) -> None:
        choices = f"choose from {', '.join(COMPONENTS)}"
        for name in self.components or ("",):
            if name not in COMPONENTS:
                raise BadConfig("components", name, reason=f"no such component; {choices}")
            if self.components.count(name) > 1:
                raise BadConfig("components", name, reason="is listed twice")
