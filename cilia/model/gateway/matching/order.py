"""Gateway API's precedence among the matches of one host. A lower rank wins."""

from typing import Final

from cilia.contracts.gateway_routes import GatewayRoute, Match, MatchType, RouteRule
from cilia.model.gateway.matching.paths import matched_path

RouteRank = tuple[int, str, str]
MatchRank = tuple[tuple[int, ...], RouteRank, int]
_PATH_TYPES: Final = (MatchType.EXACT, MatchType.REGEX, MatchType.PREFIX)
"""Gateway API leaves the place of expressions open. Cilium has this order."""


def route_rank(route: GatewayRoute) -> RouteRank:
    """Rank a route by its age, and then by ``namespace/name``."""
    kind, _, name = route.source.partition("/")
    return route.created_seconds, name, kind


def namespace_of(route: GatewayRoute) -> str:
    """Return the namespace of a route's object."""
    return route.source.partition("/")[2].partition("/")[0]


def match_rank(route: GatewayRoute, rule: RouteRule, match: Match) -> MatchRank:
    """Rank one match of a rule."""
    service, method = match.grpc_lengths
    path = (0, 0) if service or method else (_PATH_TYPES.index(match.path_type), -len(matched_path(match)))
    conditions = -service, -method, *path, not match.method, -len(match.headers), -len(match.query)
    return conditions, route_rank(route), rule.index
