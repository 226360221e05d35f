"""Copies the certificates that gateways name, from any namespace, where no policy can use them."""

from typing import Final

from cilia.bus import Bus
from cilia.contracts.gateway_secrets import MISSING, TLS_ITEMS
from cilia.contracts.keys import Keys
from cilia.contracts.principals import Role
from cilia.contracts.secrets import (
    POLICY_SECRET_APPLY,
    POLICY_SECRET_DELETE,
    ApplySecret,
    DeleteSecret,
    Secret,
    SecretSummary,
)
from services.kubernetes.api.client import Client
from services.kubernetes.api.secrets import EVERY_SECRET
from services.kubernetes.config import Config
from services.kubernetes.policy_secrets import PolicySecrets
from services.kubernetes.term import LeaderTask, Term

MAX_CERTIFICATES: Final = 512
"""Maximum number of Secrets imported for gateways. Each needs a connection to the API server."""


class GatewaySecrets(PolicySecrets):
    """The importer for gateways. It also stores why a Secret is unusable, for their status."""

    for_gateways = True

    def __init__(self, bus: Bus, client: Client, config: Config) -> None:
        super().__init__(bus, client, (EVERY_SECRET,) if config.gateways.is_enabled else ())
        self._own_prefix = f"{config.helm_release.partition('/')[0]}/cilia-"

    @property
    def _max_watched(self) -> int:
        return MAX_CERTIFICATES

    async def _copy_secret(self, stored: SecretSummary) -> str:
        name, items, problem = stored.name, dict[str, bytes](), ""
        if not (stored.users and self._secrets.may_read(name)):
            if not stored.is_missing:
                await self._bus.call(POLICY_SECRET_DELETE, DeleteSecret(name, Role.KUBERNETES, for_gateways=True))
            return ""
        reflector = self._watches[name][0] if name in self._watches else None
        if name.startswith(self._own_prefix):
            version = problem = "is not imported, because its name is reserved for Cilia's own credentials"
        elif reflector is None:
            version = problem = (
                f"is not imported, because the namespace has used its share of {MAX_CERTIFICATES} Secrets"
            )
        elif found := reflector.objects.get(name):
            version = f"{found.metadata.uid}/{found.metadata.resource_version}"
            items = {item: value for item, value in (found.data or {}).items() if item in TLS_ITEMS}
        elif not reflector.complete.is_set():
            return reflector.problem
        elif stored.items and not await reflector.is_gone(name):
            return "its watch has missed it"
        else:
            version = problem = MISSING
        if version != stored.source_version:
            copy = ApplySecret(Secret(name, items), Role.KUBERNETES, False, version, for_gateways=True, problem=problem)
            await self._bus.call(POLICY_SECRET_APPLY, copy)
        return ""


class SecretImports:
    """Both importers. While gateways are disabled, theirs only deletes copies."""

    def __init__(self, bus: Bus, client: Client, config: Config) -> None:
        self._importers = (
            PolicySecrets(bus, client, config.policy_secrets),
            GatewaySecrets(bus, client, config),
        )

    @property
    def warnings(self) -> tuple[str, ...]:
        """Warnings for ``cilia status``."""
        return tuple(text for each in self._importers for text in each.warnings)

    def tasks(self) -> dict[str, LeaderTask]:
        """Return the leader's work."""
        policies, gateways = self._importers
        return {"policy secrets": lambda _: policies.run(), "gateway secrets": lambda _: gateways.run()}

    async def wait_for_sync(self, keys: Keys, term: Term) -> None:
        """Wait until the Secrets that etcd names now are imported."""
        for each in self._importers:
            await each.wait_for_sync(keys, term)
