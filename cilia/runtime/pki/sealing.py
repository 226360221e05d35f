"""Encrypts (*seals*) the secrets that components store in etcd, with AES-256-GCM.

The file ``secrets.key`` has one key per line, in base64. The first key encrypts, and all decrypt.
A sealed value is a JSON object with the field ``sealed``. It is bound to its etcd key, so it cannot
be copied to another secret's name.
"""

import base64
import hashlib
import secrets
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from cilia.contracts.principals import Role
from cilia.runtime.errors import BadInput

SECRETS_KEY: Final = "secrets.key"
KEY_HOLDERS: Final = (Role.POLICY, Role.MESH)
"""The components that store secrets, and get a copy of the file."""
KEY_BYTES, NONCE_BYTES = 32, 12


class CannotDecrypt(Exception):
    """A sealed value cannot be decrypted. The message says why."""


class _Sealed(msgspec.Struct, frozen=True):
    key: str
    nonce: bytes
    data: bytes


class _Value(msgspec.Struct, frozen=True):
    sealed: _Sealed | None = None


def make_key() -> bytes:
    """Return the content of a new key file."""
    return base64.b64encode(secrets.token_bytes(KEY_BYTES)) + b"\n"


def read_keys(file: Path) -> dict[str, bytes]:
    """Return the keys of a file by their public IDs, in order; none if the file does not exist.

    Raises:
        BadInput: The file is unreadable, or has something other than keys.
    """
    try:
        keys = [base64.b64decode(line, validate=True) for line in file.read_text("utf-8-sig").split()]
    except FileNotFoundError:
        return {}
    except OSError as error:
        raise BadInput(str(file), error.strerror or "cannot be read") from None
    except ValueError:
        keys = []
    if {len(key) for key in keys} != {KEY_BYTES}:
        raise BadInput(str(file), f"must have one key per line, each the base64 of {KEY_BYTES} bytes")
    return {hashlib.sha256(key).hexdigest()[:16]: key for key in keys}


def sealing_key_id(value: bytes) -> str:
    """Return the ID of the key that a stored value needs; empty if it is not sealed."""
    return sealed.key if (sealed := _read_sealed(value)) else ""


def seal(keys: Mapping[str, bytes], name: str, plain: bytes, public: Mapping[str, object]) -> bytes:
    """Encrypt the value of the etcd key ``name``, and add the fields that stay readable."""
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # a cluster without secrets never loads it

    first, nonce = next(iter(keys)), secrets.token_bytes(NONCE_BYTES)
    sealed = _Sealed(first, nonce, AESGCM(keys[first]).encrypt(nonce, plain, name.encode()))
    return msgspec.json.encode({**public, "sealed": sealed})


def unseal(keys: Mapping[str, bytes], name: str, value: bytes) -> bytes:
    """Decrypt the value of the etcd key ``name``. A value that is not sealed is returned as it is.

    Raises:
        Locked: The key is missing, or the value was altered.
    """
    if (sealed := _read_sealed(value)) is None:
        return value
    if sealed.key not in keys:
        raise CannotDecrypt(f"{SECRETS_KEY} lacks the key {sealed.key}")
    from cryptography.exceptions import InvalidTag
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    try:
        return AESGCM(keys[sealed.key]).decrypt(sealed.nonce, sealed.data, name.encode())
    except (InvalidTag, ValueError):
        raise CannotDecrypt("the stored value is damaged") from None


def _read_sealed(value: bytes) -> _Sealed | None:
    try:
        return msgspec.json.decode(value, type=_Value).sealed
    except (msgspec.DecodeError, UnicodeDecodeError):
        return None
