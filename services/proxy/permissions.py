"""Decides whether a change of a listener can forbid open streams, and which ones. No I/O."""

from collections.abc import Iterator, Set
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final

from cilia.contracts.layer7 import Layer7, Layer7Rule, Unmatched
from cilia.envoy.access_log import Action, route_name
from cilia.envoy.xds.messages import digest
from cilia.model.http.credentials import BadSecret, header_value, originating_credentials, terminating_credentials
from cilia.model.http.files import Secrets
from cilia.model.http.matching import Request, match_request
from cilia.model.http.paths import HIDDEN_PARENT, normalise_path
from cilia.model.http.precedence import allows_other_protocols, normalises_paths
from services.proxy.resources.stream_reports import Stream

_MAX_PAIRS: Final = 4096
"""Pairs of a server name and an HTTP rule up to which each pair is a grant of its own."""
_END_OF_CERTIFICATE: Final = "-----END CERTIFICATE-----\n"


@dataclass(frozen=True, eq=False)
class Permissions:
    """What a listener allows."""

    policy: Layer7
    secrets: Secrets = field(repr=False)
    chains: frozenset[str]
    """Names of its filter chains."""

    @cached_property
    def grants(self) -> frozenset[str]:
        """A token for each part that allows traffic. A change that keeps all forbids nothing."""
        found = {*self._authorities, *(digest(*each) for each in self.secrets.items())}
        for rule in self.policy.rules:
            missing = sorted(str(each) for each in rule.secrets if str(each) not in self.secrets)
            is_split = rule.server_names and len(rule.server_names) * len(rule.http) <= _MAX_PAIRS
            names = [(each,) for each in rule.server_names] if is_split else [rule.server_names]
            scopes = (digest(each, rule.terminating, rule.originating, missing) for each in names)
            found.update(digest(scope, each) for scope in scopes for each in rule.http or (None,))
        if self.policy.rules and not self._normalises_paths:
            found.add("raw paths")
        if self.policy.rules and allows_other_protocols(self.policy):
            found.add("other protocols")
        return frozenset(found if self.policy.unmatched is Unmatched.DENY else {*found, "unmatched"})

    @property
    def is_only_http(self) -> bool:
        """Whether every connection of the listener is HTTP, whatever ``unmatched`` has been."""
        rules = self.policy.rules
        return bool(rules) and all(rule.http and not rule.terminating for rule in rules)

    def has_lost_ca(self, withdrawn: Set[str]) -> bool:
        """Return True if the withdrawn grants include a CA of a TLS context that is still used."""
        contexts = {each.partition("/")[0] for each in self._authorities}
        return any(each.partition("/")[0] in contexts for each in withdrawn)

    def allows(self, stream: Stream) -> bool:
        """Return True if an open stream may continue."""
        return stream.chain in self.chains and self.allows_http(stream)

    def allows_http(self, stream: Stream) -> bool:
        """Return False if a stream is a forwarded request that the routes would not allow."""
        if stream.route in ("", route_name(Action.DENY)):
            return True  # it is not HTTP, or Envoy has not forwarded it
        if stream.upgrade.lower() not in ("", "websocket") and not allows_other_protocols(self.policy):
            return False
        # The server may have got the path as the client sent it, and may read it in either way.
        paths = {stream.path, normalise_path(stream.path)} if self._normalises_paths else {stream.path}
        return all(self._allows_request(stream, each) for each in paths)

    @cached_property
    def _normalises_paths(self) -> bool:
        return normalises_paths(self.policy)

    def _allows_request(self, stream: Stream, path: str) -> bool:
        if self._normalises_paths and HIDDEN_PARENT in path.partition("?")[0]:
            return False
        headers = stream.known_headers(self._header_values()) if stream.headers else {}
        is_tls = bool(stream.tls_version)
        request = Request(stream.method, path, stream.host, headers, stream.server_name, is_tls, True)
        match = match_request(self.policy, request, self.secrets)
        return bool(match.rule) or not (match.is_refused or self.policy.unmatched is Unmatched.DENY)

    @cached_property
    def _authorities(self) -> set[str]:
        """``<TLS context>/<certificate>`` for each trusted CA, as digests."""
        found: set[str] = set()
        for rule in self.policy.rules:
            for context, read in (
                (rule.terminating, terminating_credentials),
                (rule.originating, originating_credentials),
            ):
                with suppress(BadSecret):
                    bundle = read(context, self.secrets).authorities if context else ""
                    found.update(f"{digest(context)}/{digest(each)}" for each in bundle.split(_END_OF_CERTIFICATE)[:-1])
        return found

    def _header_values(self) -> Iterator[str]:
        for header in {header for rule in self.policy.rules for http in rule.http for header in http.headers}:
            with suppress(BadSecret):
                yield header_value(header, self.secrets)


DENY_ALL: Final = Permissions(Layer7(()), {}, frozenset())
"""The permissions of a closed or removed listener."""
ALLOW_ALL: Final = Permissions(Layer7((Layer7Rule(),), Unmatched.ALLOW), {}, frozenset())
"""The permissions of a connection whose HTTP and TLS rules have been removed."""
