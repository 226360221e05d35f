"""Parses the CIDRs in policy rules.

A CIDR selects the identities of that prefix and of the prefixes inside it. Pods never have such an
identity.
"""

import re
from dataclasses import replace
from ipaddress import ip_address, ip_network
from typing import Final

from cilia.manifests.documents import Field
from cilia.model.policy.engine.rules import (
    CIDR,
    CIDR_GROUP,
    GROUP_NAME,
    Block,
    Operator,
    Prefix,
    PrefixGroup,
    Requirement,
    Selector,
    group_value_key,
    unmap,
    within,
)
from cilia.model.policy.language.left_out import DENY_ONLY
from cilia.model.policy.language.selectors import read_selector

_PREFIX_LENGTH: Final = re.compile(r"[0-9]{1,3}")


def read_prefix(at: Field, *, bare: bool = True) -> Prefix:
    """Read a policy's prefix. An IPv4-mapped one becomes IPv4, as in the ipcache."""
    return unmap(read_literal_prefix(at, bare=bare))


def read_literal_prefix(at: Field, *, bare: bool = True) -> Prefix:
    """Read ``address/length``, and clear the host bits.

    Args:
        bare: Also accept an address without a length.
    """
    text = at.text()
    address, slash, length = text.partition("/")
    if "%" in text:
        at.refuse("must not have an IPv6 zone (%)")
    if (slash and not _PREFIX_LENGTH.fullmatch(length)) or not (slash or bare):
        at.refuse("must be a CIDR, such as 10.0.0.0/8")
    try:
        ip_address(address)
        return ip_network(text, strict=False)
    except ValueError:
        at.refuse("must be a CIDR, such as 10.0.0.0/8")


def select_prefix(prefix: Prefix, excepts: tuple[Prefix, ...] = ()) -> Selector:
    """Return the selector of addresses outside of the cluster."""
    holes = tuple(Requirement(CIDR, str(hole), Operator.ABSENT) for hole in excepts)
    return Selector((Requirement(CIDR, str(prefix), Operator.EXISTS), *holes))


def mark_source_cidr(selector: Selector) -> Selector:
    """Return a peer of an ingress rule, with ``is_source_cidr`` if it selects by CIDR."""
    by_cidr = selector.block is not None or any(item.source in (CIDR, CIDR_GROUP) for item in selector.requirements)
    return replace(selector, is_source_cidr=True) if by_cidr else selector


def read_cidr_set(at: Field) -> Selector:
    """Read an element of ``fromCIDRSet`` or ``toCIDRSet``."""
    body = at.mapping().only("cidr", "except", "cidrGroupRef", "cidrGroupSelector")
    kinds = [item for key, item in body if key != "except"]
    if len(kinds) != 1:
        at.refuse("needs exactly one of cidr, cidrGroupRef and cidrGroupSelector")
    if "cidr" not in body:
        excepts = tuple(read_prefix(item, bare=False) for item in body.listed("except"))
        return _select_group(kinds[0], by_name="cidrGroupRef" in body, holes=excepts)
    cidr = read_prefix(body.require("cidr"), bare=False)
    return select_prefix(cidr, _read_excepts(body.get("except"), cidr))


GROUP_LABEL: Final = "io.cilium.policy.cidrgroup"
"""The label key that the prefixes of every CIDR group have."""


def _select_group(at: Field, *, by_name: bool, holes: tuple[Prefix, ...]) -> Selector:
    """Return the selector for CIDR groups by name or by labels, except the prefixes in
    ``holes``.
    """
    if by_name:
        group = Selector((Requirement(CIDR_GROUP, GROUP_NAME + at.text(), Operator.EXISTS),))
    else:
        group = read_selector(at, _group_key)
    absent = (Requirement(CIDR, str(hole), Operator.ABSENT) for hole in holes)
    return Selector((Requirement(CIDR_GROUP, GROUP_LABEL, Operator.EXISTS), *group.requirements, *absent))


def _group_key(_: Field, key: str) -> tuple[str, str]:
    return CIDR_GROUP, key


def read_prefix_group(spec: Field, name: str, labels: Field | None, *, is_reduced: bool = False) -> PrefixGroup:
    """Read the prefixes of a CiliumCIDRGroup."""
    if is_reduced and spec.mapping().read(DENY_ONLY, Field.boolean, False):
        prefixes = spec.mapping().only("externalCIDRs", DENY_ONLY).each("externalCIDRs", read_prefix)
        return PrefixGroup(frozenset(prefixes), ((GROUP_NAME + name, ""),), is_unreadable=True)
    items = spec.mapping().only("externalCIDRs").require("externalCIDRs").items()
    own = tuple((key, item.text()) for key, item in labels.mapping().labels()) if labels is not None else ()
    own += tuple((group_value_key(key, value), value) for key, value in own)
    return PrefixGroup(frozenset(map(read_prefix, items)), ((GROUP_LABEL, ""), (GROUP_NAME + name, ""), *own))


def _read_excepts(at: Field | None, cidr: Prefix) -> tuple[Prefix, ...]:
    holes = []
    for item in at.items() if at is not None else ():
        hole = read_prefix(item, bare=False)
        if hole.version != cidr.version and within(read_literal_prefix(item), cidr):
            continue  # IPv4-mapped, and an IPv6 prefix matches no IPv4 address anyway
        if not within(hole, cidr):
            item.refuse(f"must be within {cidr}")
        holes.append(hole)
    return tuple(dict.fromkeys(holes))


def read_ip_block(at: Field) -> Selector:
    """Read ``ipBlock``, which also matches pods and nodes. An exception must not cover it all."""
    body = at.mapping().only("cidr", "except")
    cidr = read_prefix(body.require("cidr"), bare=False)
    excepts = _read_excepts(body.get("except"), cidr)
    if cidr in excepts:
        body.require("except").refuse(f"excludes all of {cidr}")
    return Selector(block=Block(cidr, excepts))
