"""Parses the fields that several kinds of Gateway API have in common."""

import re
from collections.abc import Callable
from typing import Final, TypeVar

from cilia.manifests.documents import Field, Mapping
from cilia.manifests.errors import BadPolicy
from cilia.model.balancing.fields import limit, read_label, read_port, read_subdomain
from cilia.model.gateway.objects import Reference
from cilia.model.gateway.parsing.stages import unsupported
from cilia.model.http.limits import compile_expression
from cilia.model.policy.language.expressions import read_expression

T = TypeVar("T")
DOMAIN: Final = r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*"
QUALIFIED: Final = DOMAIN + r"/[-A-Za-z0-9/._~%!$&'()*+,;=:]+"
METHODS: Final = ("GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH")
TOKEN: Final = r"[-A-Za-z0-9!#$%&'*+.^_`|~]+"
_CONTROL_RE: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_MS_PER_UNIT: Final = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000}


def read_spec(body: Mapping, *fields: str) -> Mapping:
    """Return an object's ``spec``, which may have only the given fields."""
    return body.only("apiVersion", "kind", "metadata", "spec", "status").require("spec").mapping().only(*fields)


def read_text(at: Field, most: int = 253, least: int = 1) -> str:
    """Read a string of a limited length."""
    if not least <= len(at.text()) <= most:
        at.refuse(f"must have {least} to {most:,} characters")
    return at.text()


def read_line(at: Field, most: int, least: int = 1) -> str:
    """Read a string that becomes part of an HTTP message."""
    if _CONTROL_RE.search(read_text(at, most, least)):
        unsupported(at, "contains a control character")
    return at.text()


def matching(pattern: str, in_words: str, most: int = 253) -> Callable[[Field], str]:
    """Return a reader of strings that match a pattern."""

    def read(at: Field) -> str:
        if not re.fullmatch(pattern, read_text(at, most, 0)):
            at.refuse(f"must be {in_words}")
        return at.text()

    return read


def choice(*words: str) -> Callable[[Field], str]:
    """Return a reader of one of some words."""
    return lambda at: at.one_of(words)


read_hostname: Final = matching(rf"(\*\.)?{DOMAIN}", "a host name in lower case, such as example.com or *.example.com")
read_header_name: Final = matching(TOKEN, "a name of letters, digits and !#$%&'*+-.^_`|~", 256)
_read_group: Final = matching(f"({DOMAIN})?", 'an API group, or "" for the core group')
_read_kind: Final = matching("[a-zA-Z]([-a-zA-Z0-9]*[a-zA-Z0-9])?", "a kind, such as Service", 63)
_read_duration: Final = matching("([0-9]{1,5}(ms|h|m|s)){1,4}", "a duration, such as 500ms or 1m30s")


def read_milliseconds(at: Field) -> int:
    """Read a duration of Gateway API."""
    return to_milliseconds(_read_duration(at))


def to_milliseconds(text: str) -> int:
    """Convert a valid duration."""
    return round(sum(float(count) * _MS_PER_UNIT[unit] for count, unit in re.findall("([0-9.]+)(ms|h|m|s)", text)))


def read_regex(at: Field) -> str:
    """Read a regular expression. An API server does not check its syntax."""
    text = at.text()
    try:
        read_expression(at)
    except BadPolicy as error:
        unsupported(at, error.reason)
    if not text or compile_expression(text) is None:
        unsupported(at, "is empty, or is not valid RE2 in Latin-1 mode, which Envoy uses")
    return text


def read_list(body: Mapping, key: str, read: Callable[[Field], T], most: int, *, least: int = 0) -> tuple[T, ...]:
    """Read a list of a limited length."""
    limit(body, key, most)
    if len(body.listed(key)) < least:
        body.require(key).refuse("must not be empty")
    return body.each(key, read)


def read_reference(at: Field, default: Reference, *fields: str) -> Reference:
    """Read a reference that may have ``fields``. Without a default kind, it must give its own."""
    body = at.mapping().only("group", "kind", "name", *fields)
    for key in ("name",) if default.kind else ("group", "kind", "name"):
        body.require(key)
    return fill_reference(body, default)


def fill_reference(body: Mapping, default: Reference) -> Reference:
    """Read those fields of a reference that are present."""
    body.read("namespace", lambda at: read_text(at, 63), "")
    return Reference(
        body.read("group", _read_group, default.group),
        body.read("kind", _read_kind, default.kind),
        body.read("namespace", read_label, default.namespace),
        body.read("name", read_text, ""),
        body.read("sectionName", read_subdomain, ""),
        body.read("port", read_port, 0),
    )


def read_backend_reference(at: Field, namespace: str, *fields: str) -> Reference:
    """Read a reference to a backend."""
    found = read_reference(at, Reference("", "Service", namespace), "namespace", "port", *fields)
    if found[:2] == ("", "Service"):
        at.mapping().require("port")
    return found


def read_union(body: Mapping, fields: dict[str, str]) -> tuple[str, Field]:
    """Read a mapping with a ``type`` and only the field of that type. Return both."""
    chosen = body.only("type", *fields.values()).require("type").one_of(tuple(fields))
    for key, at in body:
        if key not in ("type", fields[chosen]):
            at.refuse(f"is not allowed with type: {chosen}")
    return chosen, body.require(fields[chosen])


def refuse_overlaps(body: Mapping, key: str, references: tuple[Reference, ...]) -> None:
    """Refuse two references to one object, unless they name different parts of it."""
    for index, one in enumerate(references):
        for other in (each for each in references[:index] if each[:4] == one[:4]):
            if one == other or bool(one.section) != bool(other.section):
                body.listed(key)[index].refuse(f"names {one.name} again, so each needs a different sectionName")
