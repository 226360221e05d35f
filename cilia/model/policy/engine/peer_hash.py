"""Hashes the peer selectors of policy rules.

Every replica and every release must compute the same hash for the same selectors.
"""

import json
from functools import lru_cache
from hashlib import blake2b

from cilia.model.policy.engine.rules import Rule, Selector


def hash_peers(rule: Rule, port_name: str) -> int:
    """Hash the peers as the policy names them, in any order. A Service's backends do not count.

    Args:
        port_name: The name by which the rule matches a port; empty for a number. Whether a name
            matches depends on the peer, so it is a part of the selection.
    """
    services = sorted({(each.namespace, each.name, _encode_selector(each.labels)) for each in rule.services})
    peers = None if services or rule.peers is None else sorted(set(map(_encode_selector, rule.peers)))
    text = json.dumps((peers, services, sorted(rule.fqdns), port_name))
    return int.from_bytes(blake2b(text.encode(), digest_size=8).digest(), "big") >> 1


@lru_cache(maxsize=256)
def hash_selectors(selectors: frozenset[Selector]) -> int:
    """Return a 31-bit hash of some selectors, in any order."""
    text = json.dumps(sorted(map(_encode_selector, selectors)))
    return int.from_bytes(blake2b(text.encode(), digest_size=4).digest(), "big") >> 1


def _encode_selector(selector: Selector) -> str:
    needs = sorted((each.source, each.key, each.operator.value, sorted(each.values)) for each in selector.requirements)
    block = selector.block and (str(selector.block.cidr), sorted(map(str, selector.block.excepts)))
    return json.dumps((needs, block, selector.clusters and selector.clusters.value))
