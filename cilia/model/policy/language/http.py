"""Parses ``rules.http``, ``serverNames``, ``terminatingTLS`` and ``originatingTLS``.

Only rules that Envoy accepts may pass. A policy that is already stored may have passed only the
looser checks of :mod:`cilia.model.policy.language.layer7`. A value that fails here can therefore be
marked as not enforced, instead of making the whole policy invalid.
"""

import re
from functools import partial
from typing import Final

from cilia.contracts.layer7 import HeaderMatch, HeaderMismatch, HttpRule, Layer7Rule, SecretRef, TlsContext
from cilia.contracts.names import LABEL_IN_WORDS, SUBDOMAIN_IN_WORDS, is_label, is_subdomain
from cilia.manifests.documents import Field, Mapping
from cilia.manifests.errors import BadPolicy
from cilia.model.dns.patterns import normalize_pattern
from cilia.model.http.credentials import MAX_VALUE_BYTES
from cilia.model.http.limits import rule_problem
from cilia.model.policy.engine.layer7 import MAX_RULE_BYTES, fit_into_entry
from cilia.model.policy.language.expressions import read_expression
from cilia.model.policy.language.ports import protocol_name

_HEADER_NAME: Final = re.compile(r"[-!#$%&'*+.^_`|~0-9A-Za-z]{1,256}")
_BAD_VALUE_CHARS: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f\ud800-\udfff]")
_FIXED_HEADERS: Final = ("host", "content-length", "transfer-encoding")
_SERVER_NAME: Final = re.compile(r"[-_a-zA-Z0-9*]+(\.[-_a-zA-Z0-9*]+)*\.?")
_SECRET_ITEM: Final = re.compile(r"[-._a-zA-Z0-9]{0,253}")


def read_layer7(body: Mapping, namespace: str) -> Layer7Rule | None:
    """Return the HTTP and TLS rules of an element of ``toPorts``, if it has enforceable ones.

    As in Cilium, ``http: []`` and ``serverNames: []`` restrict nothing.

    Args:
        namespace: The policy's namespace; empty for a cluster-wide policy.
    """
    document = body.at.document
    try:
        return _read_rule(body, namespace)
    except BadPolicy as error:
        if not document.allow_unenforced:
            raise
        document.unenforced += (each.path for each in (error, *error.others))
        document.warnings.append(str(error))
        return None


def _read_rule(body: Mapping, namespace: str) -> Layer7Rule | None:
    read_tls = partial(_read_tls, namespace=namespace)
    rule = Layer7Rule(
        http=tuple(dict.fromkeys(body.inner("rules").each("http", partial(_read_http, namespace=namespace)))),
        server_names=tuple(sorted(set(body.each("serverNames", _read_server_name)))),
        terminating=body.read("terminatingTLS", read_tls, None),
        originating=body.read("originatingTLS", read_tls, None),
    )
    if rule == Layer7Rule():
        return None
    if (dns := body.inner("rules").get("dns")) is not None and dns.items():
        dns.refuse("cannot be combined with TLS rules on the same ports")
    if not body.each("ports", _check_protocol):
        body.at.refuse('HTTP and TLS rules need ports, such as {port: "80", protocol: TCP}')
    if not fit_into_entry((rule,)):
        body.at.refuse(f"its rules take more than {MAX_RULE_BYTES:,} bytes; use fewer rules")
    return rule


def _check_protocol(port: Field) -> None:
    if protocol_name(port) not in ("ANY", "TCP"):
        port.mapping().require("protocol").refuse("TLS rules apply to TCP only")


def _read_http(at: Field, namespace: str) -> HttpRule:
    body = at.mapping()
    method, path, host = (body.read(name, read_expression, "") for name in ("method", "path", "host"))
    matches = body.each("headerMatches", partial(_read_header_match, namespace=namespace))
    rule = HttpRule(method, path, host, body.each("headers", _read_header) + matches)
    if problem := rule_problem(rule):
        at.refuse(problem)
    return rule


def _read_header(at: Field) -> HeaderMatch:
    """Read ``Name``, ``Name: value`` or ``Name value``. Cilium splits at the first space."""
    name, space, value = at.text().partition(" ")
    if not value and (space or ":" in name[1:]):
        at.refuse("must be 'Name: value' with a space, or 'Name' for any value")
    return HeaderMatch(_read_header_name(at, name.rstrip(":")), _read_header_value(at, value))


def _read_header_match(at: Field, namespace: str) -> HeaderMatch:
    body = at.mapping()
    name, mismatch = body.require("name"), HeaderMismatch(body.read("mismatch", Field.text, ""))
    if mismatch not in (HeaderMismatch.FAIL, HeaderMismatch.LOG) and name.text().lower() in _FIXED_HEADERS:
        name.refuse(f"this header cannot be changed, so mismatch cannot be {mismatch}")
    return HeaderMatch(
        _read_header_name(name, name.text()),
        body.read("value", lambda value: _read_header_value(value, value.text()), ""),
        body.read("secret", partial(_read_secret, namespace=namespace), None),
        mismatch,
    )


def _read_header_name(at: Field, name: str) -> str:
    if name.startswith(":"):
        at.refuse("is a pseudo-header; use the field method, path or host")
    if not _HEADER_NAME.fullmatch(name):
        at.refuse("a header name has 1 to 256 letters, digits and characters of -!#$%&'*+.^_`|~")
    return name


def _read_header_value(at: Field, value: str) -> str:
    if _BAD_VALUE_CHARS.search(value) or value != value.strip(" \t"):
        at.refuse("a header value cannot contain control characters, or begin or end with white space")
    if len(value.encode()) > MAX_VALUE_BYTES:
        at.refuse(f"a header value has at most {MAX_VALUE_BYTES:,} bytes")
    return value


def _read_server_name(at: Field) -> str:
    if len(at.text()) > 255 or not _SERVER_NAME.fullmatch(at.text()):
        at.refuse("is not a valid server name or pattern, such as api.example.com or *.example.com")
    return normalize_pattern(at.text())


def _read_tls(at: Field, namespace: str) -> TlsContext:
    body = at.mapping()
    items = (body.read(name, _read_item, "") for name in ("certificate", "privateKey", "trustedCA"))
    return TlsContext(_read_secret(body.require("secret"), namespace), *items)


def _read_item(at: Field) -> str:
    if not _SECRET_ITEM.fullmatch(at.text()):
        # The value is left out of the message, because it may be a pasted private key.
        Field(at.document, at.path, None).refuse("must be the name of an item of the secret, such as tls.crt")
    return at.text()


def _read_secret(at: Field, namespace: str) -> SecretRef:
    body = at.mapping().only("name", "namespace")
    name, given = body.require("name"), body.read("namespace", Field.text, "")
    if not is_subdomain(name.text()):
        name.refuse(f"is not a valid name: {SUBDOMAIN_IN_WORDS}")
    if given and not is_label(given):
        body.require("namespace").refuse(f"is not a valid namespace: {LABEL_IN_WORDS}")
    if not given and not namespace:
        at.refuse("needs a namespace, because the policy is cluster-wide")
    return SecretRef(given or namespace, name.text())
