"""Validates the secrets of HTTP and TLS rules. Error messages never reveal a secret's value."""

import re
import warnings
from collections.abc import Collection
from typing import Final

from cryptography import x509

from cilia.contracts.layer7 import SecretRef, TlsContext
from cilia.contracts.names import LABEL_IN_WORDS, SUBDOMAIN_IN_WORDS, is_label, is_subdomain
from cilia.contracts.secrets import MAX_ITEMS, MAX_SECRET_BYTES, Secret
from cilia.model.http.credentials import BadSecret, terminating_credentials
from cilia.runtime.errors import Failure

CERTIFICATE: Final = "tls.crt"
PRIVATE_KEY: Final = "tls.key"
AUTHORITY: Final = "ca.crt"
_ITEM_NAME: Final = re.compile(r"[-._a-zA-Z0-9]{1,253}")
_BEGIN_CERTIFICATE: Final = b"-----BEGIN CERTIFICATE-----"


class InvalidSecret(Failure):
    """A secret cannot be used."""

    exit_code = 2


def check_secret(secret: Secret) -> int | None:
    """Validate a secret. Return the Unix time at which it expires; None without a certificate.

    A chain expires with its first certificate, and a bundle of authorities with the last valid one.

    Raises:
        InvalidSecret: A name, a size, a certificate or a key is invalid.
    """
    _check_shape(secret)
    # Issuers write an empty ca.crt if they do not know the authority.
    items = {name: value for name, value in secret.items.items() if value or name != AUTHORITY}
    chains = {
        name: _read_certificates(name, value)
        for name, value in items.items()
        if name in (CERTIFICATE, AUTHORITY) or _BEGIN_CERTIFICATE in value
    }
    keys = (name for name, value in items.items() if name == PRIVATE_KEY or b"PRIVATE KEY-----" in value)
    presented = {_find_chain(secret, key, chains) for key in keys}
    decisive = (chain[:1] if name in presented else chain for name, chain in chains.items())
    return min((int(max(each.not_valid_after_utc for each in some).timestamp()) for some in decisive), default=None)


def _check_shape(secret: Secret) -> None:
    namespace, _, name = secret.name.partition("/")
    if not is_label(namespace):
        raise InvalidSecret(f"{namespace!r} is not a valid namespace: {LABEL_IN_WORDS}")
    if not is_subdomain(name):
        raise InvalidSecret(f"{name!r} is not a valid name: {SUBDOMAIN_IN_WORDS}")
    if not 1 <= len(secret.items) <= MAX_ITEMS:
        raise InvalidSecret(f"the secret has {len(secret.items)} items, but needs 1 to {MAX_ITEMS}")
    for number, item in enumerate(secret.items, 1):
        if not _ITEM_NAME.fullmatch(item):  # not quoted, because it may be a misplaced value
            raise InvalidSecret(f"the name of item {number} must be 1 to 253 letters, digits, '-', '_' or '.'")
    if (size := sum(map(len, secret.items.values()))) > MAX_SECRET_BYTES:
        raise InvalidSecret(f"the secret's values have {size:,} bytes; at most {MAX_SECRET_BYTES:,} are allowed")


def _read_certificates(name: str, value: bytes) -> list[x509.Certificate]:
    try:
        with warnings.catch_warnings(action="ignore"):  # public roots have serial number 0
            found = x509.load_pem_x509_certificates(value)
    except (ValueError, x509.InvalidVersion):
        raise InvalidSecret(f"item {name!r} is not a valid list of PEM certificates") from None
    if len(found) != value.count(_BEGIN_CERTIFICATE):
        raise InvalidSecret(f"item {name!r} has an incomplete PEM certificate")
    return found


def _find_chain(secret: Secret, key: str, chains: Collection[str]) -> str:
    """Return the item with a key's certificate. The pair passes the same checks as on a node."""
    problem = f"item {key!r} is a private key, but no item has its certificate"
    for chain in [CERTIFICATE] if key == PRIVATE_KEY and CERTIFICATE in chains else sorted(chains):
        context = TlsContext(SecretRef(*secret.name.split("/")), chain, key)
        try:
            terminating_credentials(context, {secret.name: secret.items})
        except BadSecret as error:
            problem = f"the pair of {chain!r} and {key!r}{str(error).removeprefix(f'secret {secret.name}')}"
        else:
            return chain
    raise InvalidSecret(problem)
