"""Secret manifests and their validation."""

import json
import time

import pytest
from cryptography.hazmat.primitives import serialization as pem
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from cilia.cli.commands.secret import SecretManifests
from cilia.contracts.secrets import MAX_SECRET_BYTES, Secret
from cilia.model.http.policy_secrets import InvalidSecret, check_secret
from cilia.model.policy.language.manifests import PolicyManifests
from laboratory.certificates import secret_manifest, self_signed

HEAD = "apiVersion: v1\nkind: Secret\nmetadata: {name: a}\n"
GOOD, OLD = self_signed("a.test"), self_signed("a.test", days=-3)
ENCRYPTED = ec.generate_private_key(ec.SECP256R1()).private_bytes(
    pem.Encoding.PEM, pem.PrivateFormat.PKCS8, pem.BestAvailableEncryption(b"x")
)
BAD = {
    "does not match its certificate": GOOD | {"tls.key": OLD["tls.key"]},
    "pair of 'c' and 'k' has .* not match": {"c": OLD["tls.crt"] + GOOD["tls.crt"], "k": GOOD["tls.key"]},
    "no item has its certificate": {"tls.key": GOOD["tls.key"]},
    "'ca.crt' is not a valid list": {"ca.crt": b"text"},
    "incomplete PEM": {"ca.crt": GOOD["tls.crt"] + OLD["tls.crt"][:100]},
    "key .* not valid PEM": GOOD | {"tls.key": GOOD["tls.crt"]},
    "encrypted": GOOD | {"tls.key": ENCRYPTED},
    "2048 bits": self_signed("a", key=rsa.generate_private_key(65537, 1024)),
    "P-256": self_signed("a", key=ec.generate_private_key(ec.SECP256K1())),
    "524,289 bytes": {"a": bytes(MAX_SECRET_BYTES), "b": b"x"},
    "0 items": {},
    "name of item 1": {"../a": b""},
}


@pytest.mark.parametrize("reason", BAD)
def test_invalid_secret_manifest_is_rejected_with_reason(reason):
    with pytest.raises(InvalidSecret, match=reason):
        check_secret(Secret("shop/a", BAD[reason]))


def test_secret_expiry_is_that_of_leaf_certificate_or_last_expiring_ca():
    both = OLD["tls.crt"] + GOOD["tls.crt"]
    assert check_secret(Secret("a/b", OLD | {"tls.crt": both, "ca.crt": b""})) < time.time()
    assert check_secret(Secret("a/b", {"ca.crt": both})) > time.time()
    assert check_secret(Secret("a/b", {"token": b"x"})) is None


def test_secret_manifest_string_data_overrides_data():
    manifests = SecretManifests("shop")
    manifests.read("a", HEAD + "data: {x: YQ==, y: YQ==}\nstringData: {y: b}\n---\nkind: ConfigMap")
    manifests.read("b", json.dumps({"kind": "List", "items": [secret_manifest("web/tls", GOOD)]}))
    found = {name: each.items for name, each in manifests.objects.items()}
    assert (found, manifests.errors) == ({"shop/a": {"x": b"a", "y": b"b"}, "web/tls": GOOD}, [])


@pytest.mark.parametrize(
    "body",
    [
        "data: {a: sesame!}",
        "data: sesame",
        "data: {a: !!binary sesame}",
        "stringData: {a: sesame, a: sesame}",
        "stringData: {a: *sesame }",
        "stringData: {a: [sesame]}",
        "stringData: {a:sesame}",
        "stringData: {a sesame: b}",
        'stringData: {a: "sesame',
        "stringData:\na: sesame",
        "stringData:\n  a: sesame: b",
        "stringData: {a: sesame\x01}",
        "stringData: {tls.key: sesame}",
        "stringData: {a: sesame}\ntype: kubernetes.io/tls",
    ],
)
def test_errors_never_quote_secret_values(body):
    secrets, policies = SecretManifests(), PolicyManifests()
    for manifests in (secrets, policies):
        manifests.read("a.yaml", HEAD + body)
    assert str(secrets.errors[0]).startswith("a.yaml:")
    assert "sesame" not in str([*map(str, secrets.errors + policies.errors)])
