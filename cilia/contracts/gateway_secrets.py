"""The etcd records by which the loadbalancer and policy components agree on gateways' secrets.

The loadbalancer says which secrets a gateway may read, and the policy component says whether they
are usable. Neither record contains a secret's value.
"""

from typing import Final

from msgspec import Struct

from cilia.contracts.keys import Keys
from cilia.contracts.principals import Role

MISSING: Final = "does not exist"
TLS_ITEMS: Final = ("tls.crt", "tls.key")
"""The only items of a secret that a gateway gets."""


class SecretAccess(Struct, frozen=True, omit_defaults=True):
    """The secrets that a gateway may read. Writer: loadbalancer."""

    user: str
    """Key of the object that stands for the gateway in ``cilia secret list``."""
    secrets: tuple[str, ...]
    is_imported: bool = False


class SecretCheck(Struct, frozen=True, omit_defaults=True):
    """The state of a gateway's secret. Without a record it is unknown. Writer: policy."""

    problem: str = ""
    """Why the secret is not usable, as the end of a sentence that begins with its name."""
    warning: str = ""
    """A sentence about a secret that is served nevertheless."""


def access_keys(keys: Keys) -> str:
    """Return the prefix of the :class:`SecretAccess` records. A gateway's ID follows it."""
    return f"{keys.loadbalancer}gateway-secrets/"


def check_keys(keys: Keys) -> str:
    """Return the prefix of the :class:`SecretCheck` records."""
    return f"{keys.progress(Role.POLICY)}/gateway-secrets/"
