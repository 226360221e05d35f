"""API of the policy component for the secrets that HTTP rules, TLS rules and gateways refer to.

Secret values are never broadcast. They are sent only in requests whose sender NATS has verified,
and in the replies. A secret is always identified as ``namespace/name``.
"""

from typing import Final

from cilia.contracts.calls import AGENTS, KUBERNETES, OBSERVERS, Call
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import AuthoredMessage, Message, NodeMessage
from cilia.contracts.policies import ChangeAction

MAX_SECRET_BYTES: Final = 512 << 10
"""Maximum total size of a secret's values in bytes. In base64, they still fit into one
bus message.
"""
MAX_ITEMS: Final = 32
"""Maximum number of items in one secret."""
MAX_SECRETS: Final = 1000
"""Maximum number of secrets in a cluster, including those from Kubernetes. The copies for gateways
are counted separately.
"""
MAX_LISTED_USERS: Final = 10


class Secret(Message, frozen=True):
    """A secret with its values."""

    name: str
    items: dict[str, bytes]

    def __repr__(self) -> str:
        """Leave the values out, so that no log or traceback has them."""
        return f"Secret({self.name!r})"


class ApplySecret(AuthoredMessage, frozen=True):
    """``policy.secret-apply``: create a secret, or replace all its items."""

    secret: Secret
    author: str = ""
    must_be_new: bool = False
    source_version: str = ""
    """UID and resource version of the Kubernetes Secret from which the secret was copied."""
    for_gateways: bool = False
    """Store a copy that no policy can use. If it is invalid, only the reason is stored."""
    problem: str = ""
    """With ``for_gateways``: why the Secret cannot be copied."""


class DeleteSecret(AuthoredMessage, frozen=True):
    """``policy.secret-delete``: delete a secret, even if policies name it."""

    name: str
    author: str = ""
    for_gateways: bool = False


class SecretChanged(Message, frozen=True):
    """Response to ``policy.secret-apply`` and ``policy.secret-delete``."""

    name: str
    action: ChangeAction
    warnings: tuple[str, ...] = ()


class SecretSummary(Message, frozen=True):
    """A secret without its values."""

    name: str
    is_missing: bool = False
    """Policies or gateways name the secret, but it is not stored."""
    items: tuple[str, ...] = ()
    expires_seconds: int | None = None
    """Unix time at which its certificates expire; None if it has none."""
    author: str = ""
    source_version: str = ""
    users: tuple[str, ...] = ()
    """Keys of the first MAX_LISTED_USERS policies and gateways that name it."""
    user_count: int = 0
    locked: str = ""
    """Why the stored secret cannot be decrypted; empty if it can."""


class SecretsListed(Message, frozen=True):
    """Response to ``policy.secret-list``: the stored and the missing secrets, sorted by name."""

    secrets: tuple[SecretSummary, ...] = ()
    for_gateways: bool = False
    """These are the copies for gateways."""


class ListSecrets(Message, frozen=True):
    """``policy.secret-list``: describe all secrets."""

    at_least: int = 0
    """Revision of the policies that the replica must have reached."""
    for_gateways: bool | None = None
    """True lists only the copies for imported gateways, and False ignores gateways."""


class FetchSecrets(NodeMessage, frozen=True):
    """``policy.secret-fetch``: return the secrets that differ from a node's copies."""

    node: NodeName
    known: dict[str, int]
    """Name of each wanted secret -> revision of the node's copy, or 0."""
    gateway: str = ""
    """ID of the gateway whose replicas need the secrets; empty if policies need them."""


class SecretsFetched(Message, frozen=True):
    """Response to ``policy.secret-fetch``."""

    version: int
    """:attr:`SecretsBeacon.version` of the state that this response describes."""
    changed: tuple[tuple[int, Secret], ...] = ()
    """Pairs of revision and secret."""
    missing: tuple[str, ...] = ()
    denied: tuple[str, ...] = ()
    """Secrets that are withheld, because no resolved policy of the node's pods refers to them, as
    far as the replica knows. A gateway's secret is also withheld until it has been imported.
    """
    postponed: tuple[str, ...] = ()
    """Secrets that did not fit into this response."""


class SecretsBeacon(Message, frozen=True):
    """Sent after each change of a secret, and every second while secrets are in use."""

    version: int
    """A number that changes whenever any secret changes."""
    policies: int = 0
    """Revision of the policies at which the set of named secrets last changed."""
    gateways: int = 0
    """Revision at which the secrets that gateways name last changed."""


class SetSecretsEncryption(Message, frozen=True):
    """``policy.secret-encryption`` and ``mesh.secret-encryption``: choose whether the component
    encrypts its secrets in etcd, and convert the stored ones.
    """

    is_enabled: bool


class SecretsEncryption(Message, frozen=True):
    """Response to ``secret-encryption``: the numbers of stored secrets."""

    encrypted: int = 0
    clear: int = 0
    warning: str = ""
    """Why some secrets are in clear text."""


POLICY_SECRET_APPLY = Call("policy", "secret-apply", ApplySecret, SecretChanged, KUBERNETES)
POLICY_SECRET_DELETE = Call("policy", "secret-delete", DeleteSecret, SecretChanged, KUBERNETES)
POLICY_SECRET_LIST = Call("policy", "secret-list", ListSecrets, SecretsListed, KUBERNETES | OBSERVERS)
POLICY_SECRET_FETCH = Call("policy", "secret-fetch", FetchSecrets, SecretsFetched, AGENTS)
POLICY_SECRET_ENCRYPTION = Call("policy", "secret-encryption", SetSecretsEncryption, SecretsEncryption)
MESH_SECRET_ENCRYPTION = POLICY_SECRET_ENCRYPTION.of("mesh")
