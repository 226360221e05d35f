"""Collects the Envoy resources and error messages that result from translating one listener's HTTP
and TLS rules.
"""

from dataclasses import dataclass, field
from pathlib import Path

from cilia.envoy.xds.messages import Message, Resources, digest
from cilia.model.http.files import Listener, LogSettings, Secrets
from cilia.model.http.precedence import expects_tls


@dataclass(slots=True)
class Translation:
    """Collects the resources and the problems of a listener."""

    listener: Listener
    secrets: Secrets = field(repr=False)
    log: LogSettings
    directory: Path
    stream_pipe: Path
    resources: Resources = field(default_factory=dict, repr=False)
    problems: set[str] = field(default_factory=set)

    @property
    def has_tls(self) -> bool:
        """Whether the listener reads the client's TLS handshake."""
        return any(map(expects_tls, self.listener.policy.rules))

    def name(self, kind: str, *parts: object) -> str:
        """Return a resource name that no other listener uses."""
        return f"{self.listener.id}/{kind}" + (f"/{digest(*parts)}" if parts else "")

    def add(self, type_url: str, resource: Message) -> str:
        """Add a resource, unless one has its name already. Return the name."""
        name: str = resource["name"]
        self.resources.setdefault(type_url, {}).setdefault(name, resource)
        return name

    def report(self, reason: object) -> None:
        """Record why a rule is closed."""
        self.problems.add(f"an HTTP or TLS rule allows nothing, because {reason}")
