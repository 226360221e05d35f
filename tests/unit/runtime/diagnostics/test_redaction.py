"""Tests that redaction removes secrets in any format and keeps the surrounding text."""

import pytest

from cilia.runtime.diagnostics.redaction import PLACEHOLDER, redact

CANARY = "c4n4rySecret"
PEM = f"-----BEGIN EC PRIVATE KEY-----\nMHc{CANARY}\nQ==\n-----END EC PRIVATE KEY-----"


@pytest.mark.parametrize(
    "text",
    [
        f"connected url=nats://ann:{CANARY}@10.0.0.1:4222",
        f"connected url=nats://{CANARY}@10.0.0.1:4222",
        f"connected url=ann:{CANARY}@10.0.0.1:4222",
        f"CILIA_ETCD_PASSWORD={CANARY}",
        f"--etcd-password {CANARY} --other",
        f"--etcd-password={CANARY}",
        f'{{"password": "{CANARY}", "a": 1}}',
        f'{{\\"bootstrap_token\\": \\"{CANARY}\\"}}',
        f"nkey_seed: '{CANARY}'",
        f"Authorization: Bearer {CANARY}",
        f"token is eyJhbGciOiJIUzI1NiJ9.{CANARY}.abc",
        f"read {PEM} from disk",
        f"cut off: -----BEGIN PRIVATE KEY-----\n{CANARY}",
    ],
)
def test_redaction_removes_secret_and_keeps_surrounding_text(text: str) -> None:
    redacted = redact(text)
    assert CANARY not in redacted
    assert PLACEHOLDER in redacted
    assert redacted.split()[0].split("=")[0] == text.split()[0].split("=")[0] or text.startswith("{")


def test_nats_nkey_seed_is_redacted_anywhere_in_text() -> None:
    seed = "SUAM" + "A7" * 27
    assert redact(f"seed file has {seed}.") == f"seed file has {PLACEHOLDER}."


@pytest.mark.parametrize(
    "text", ["identity 300 is k8s:app=token-service", "nats://10.0.0.1:4222 answers", "policy-denied, ingress"]
)
def test_redaction_leaves_text_without_secrets_unchanged(text: str) -> None:
    assert redact(text) == text
