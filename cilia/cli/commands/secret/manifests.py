"""Reads Kubernetes Secret manifests. Errors give the place in the file, and never a value."""

import base64
import re
from dataclasses import dataclass
from difflib import get_close_matches
from typing import Final

from cilia.contracts.names import MAX_TEXT_LENGTH
from cilia.contracts.secrets import Secret
from cilia.manifests.documents import Field, Mapping
from cilia.manifests.errors import BadPolicy, without_anchor
from cilia.manifests.objects import read_name
from cilia.model.http.policy_secrets import CERTIFICATE, PRIVATE_KEY, InvalidSecret, check_secret
from cilia.model.policy.language.manifests import Manifests

_FIELDS: Final = ("apiVersion", "kind", "metadata", "type", "data", "stringData", "immutable")
_KNOWN_PATH: Final = re.compile(rf"(items\[\d+\]\.)?(metadata\.name(space)?|{'|'.join(_FIELDS)})\b")


@dataclass(slots=True)
class SecretManifests(Manifests[Secret]):
    """Secrets in files."""

    noun = "Secret"
    kinds = ("Secret",)

    def read(self, source: str, text: str) -> None:
        """Read one more file."""
        first = len(self.errors)
        Manifests.read(self, source, text)
        self.errors[first:] = map(_redact_error, self.errors[first:])

    def parse(self, at: Field) -> tuple[str, Secret]:
        """Read and validate a Secret. As in Kubernetes, ``stringData`` overrides ``data``."""
        body = at.mapping()
        body.require("kind").one_of(("Secret",))
        body.only(*_FIELDS).require("apiVersion").one_of(("v1",))
        name, namespace = read_name(body, self.namespace)
        items = _read_items(body.inner("data"), is_base64=True) | _read_items(body.inner("stringData"), is_base64=False)
        if body.read("type", Field.text, "") == "kubernetes.io/tls" and not {CERTIFICATE, PRIVATE_KEY} <= items.keys():
            body.require("type").refuse(f"kubernetes.io/tls needs the items {CERTIFICATE} and {PRIVATE_KEY}")
        if body.read("immutable", Field.boolean, False):
            body.require("immutable").warn("has no effect: the secret can be replaced")
        secret = Secret(f"{namespace}/{name}", items)
        try:
            check_secret(secret)
        except InvalidSecret as error:
            at.refuse(f"secret {secret.name}: {error}")
        return secret.name, secret

    def is_foreign(self, kind: str) -> bool:
        """Return True unless the kind looks like a misspelling of Secret."""
        return not get_close_matches(kind[:MAX_TEXT_LENGTH].lower(), ("secret",), 1, 0.8)


def _read_items(fields: Mapping, *, is_base64: bool) -> dict[str, bytes]:
    items = {}
    if isinstance(fields.at.value, dict) and None in fields.at.value.values():
        fields.at.refuse('an item has no value (null); give it one, or write "" for an empty value')
    for name, field in fields:
        if not isinstance(text := field.value, str):
            field.refuse("the value must be a string; put it in quotes")
        try:
            items[name] = base64.b64decode("".join(text.split()), validate=True) if is_base64 else text.encode()
        except ValueError:
            field.refuse("the value is not base64; stringData takes plain text" if is_base64 else "invalid Unicode")
    return items


def _redact_error(error: BadPolicy) -> BadPolicy:
    """Remove the value and unknown keys: with a wrong indentation, either can be a secret."""
    known = _KNOWN_PATH.match(error.path)
    path, place = known[0] if known else "", (error.line, error.column)
    return BadPolicy(source=error.source, path=path, value=None, reason=without_anchor(error.reason), place=place)
