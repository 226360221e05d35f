"""HTTP and TLS rules in the form that the policy component sends to agents.

They are sent in ``PolicyEntry.layer7``, as arrays. For compatibility, a new field must therefore
come last and have a default. Rules contain the names of secrets, but never their values.
"""

from enum import StrEnum
from typing import Final

from msgspec import Struct

MAX_NAMED_PEERS: Final = 31
"""Maximum number of distinct ``toFQDNs`` lists with HTTP or TLS rules, for one pod and port. The
data plane uses one bit for each list.
"""


class _Part(Struct, frozen=True, array_like=True, gc=False, cache_hash=True):
    """Base class of the immutable structs that are nested in a table row."""


class SecretRef(_Part, frozen=True):
    """The name of a secret."""

    namespace: str
    name: str

    def __str__(self) -> str:
        """Return ``namespace/name``."""
        return f"{self.namespace}/{self.name}"


class HeaderMismatch(StrEnum):
    """What happens to a request whose header differs. All but FAIL let the rule match."""

    FAIL = ""
    LOG = "LOG"
    ADD = "ADD"
    DELETE = "DELETE"
    REPLACE = "REPLACE"


class HeaderMatch(_Part, frozen=True):
    """An element of ``headers`` or ``headerMatches``."""

    name: str
    value: str = ""
    """The exact value that the header must have. With ``secret``, it is the fallback for a missing
    secret. If neither is set, any value matches.
    """
    secret: SecretRef | None = None
    mismatch: HeaderMismatch = HeaderMismatch.FAIL


class HttpRule(_Part, frozen=True):
    """An HTTP rule. A request must meet all its conditions.

    ``method``, ``path`` and ``host`` are RE2 expressions that must match the entire value.
    """

    method: str = ""
    path: str = ""
    """Matches the normalised path with its query."""
    host: str = ""
    headers: tuple[HeaderMatch, ...] = ()


class TlsContext(_Part, frozen=True):
    """A secret and the names of its items. Empty means ``tls.crt``, ``tls.key`` and ``ca.crt``."""

    secret: SecretRef
    certificate: str = ""
    private_key: str = ""
    trusted_ca: str = ""


class Layer7Rule(_Part, frozen=True):
    """The HTTP and TLS rules of one element of ``toPorts``."""

    cookie: int = 0
    """Cookie of the policy that contains the rule (:func:`~.tables.policy_cookie`)."""
    peers: int = 0
    """A 63-bit hash of its peer selectors, ``fqdns`` and port names. A node needs another
    listener if the set of these hashes changes, so no other edit may alter it.
    """
    http: tuple[HttpRule, ...] = ()
    """A request must match one of these. If there are none, the rule allows any content."""
    server_names: tuple[str, ...] = ()
    """Normalised patterns (:mod:`cilia.model.dns.patterns`), one of which the server name must
    match.
    """
    terminating: TlsContext | None = None
    originating: TlsContext | None = None
    fqdns: tuple[str, ...] = ()
    """If not empty, the rule applies only to external addresses that the pod received in DNS
    responses for these names.
    """
    raw_paths: bool = False
    """Paths are matched as the client sent them, because ``http_normalize_path`` is off."""

    @property
    def secrets(self) -> set[SecretRef]:
        """The secrets that the rule refers to."""
        in_headers = {header.secret for rule in self.http for header in rule.headers if header.secret}
        return in_headers | {context.secret for context in (self.terminating, self.originating) if context}

    @property
    def protects_traffic(self) -> bool:
        """Whether it encrypts, verifies clients or changes headers. No other rule may lift that."""
        actions = {header.mismatch for rule in self.http for header in rule.headers}
        changes_headers = actions - {HeaderMismatch.FAIL, HeaderMismatch.LOG}
        return bool(self.originating or (self.terminating and self.terminating.trusted_ca) or changes_headers)


class Unmatched(StrEnum):
    """What happens to a request or a TLS connection that no rule allows."""

    DENY = "deny"
    AUDIT = "audit"
    ALLOW = "allow"
    """The request is forwarded, because the direction has no default deny."""


class Layer7(_Part, frozen=True):
    """All HTTP and TLS rules for some peers and ports, in a stable order. They are ORed."""

    rules: tuple[Layer7Rule, ...]
    unmatched: Unmatched = Unmatched.DENY
