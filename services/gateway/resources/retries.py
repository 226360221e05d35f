"""Decides which failed requests Envoy repeats."""

from typing import Final

from cilia.contracts.gateway_routes import RouteRule
from cilia.envoy.xds.messages import Message, extension

DEFAULT_POLICY: Final[Message] = {
    "retry_on": "connect-failure,refused-stream,reset-before-request",  # The backend has processed nothing.
    "num_retries": 3,
    "retry_back_off": {"base_interval": "0.005s"},
    "retry_host_predicate": [extension("retry.host.previous_hosts.v3.PreviousHostsPredicate")],
    "host_selection_retry_max_attempts": 5,
}
"""Clusters have it, because Envoy parses all routes and hosts again when one changes."""
IDEMPOTENT_METHODS: Final = "GET", "HEAD", "OPTIONS", "PUT", "DELETE"
_HEADER: Final = "x-envoy-retry-on"
"""Adds a condition for one request. A policy's conditions cannot depend on the method."""
RETRY_RESET: Final = {"header": {"key": _HEADER, "value": "reset"}, "append_action": "ADD_IF_ABSENT"}
"""A header of route tables. It repeats a request if the connection ends before the response."""
NO_RETRY_RESET: Final = extension(
    "filters.http.header_mutation.v3.HeaderMutation",
    mutations={"request_mutations": [{"append": {"header": {"key": _HEADER, "value": "connect-failure"}}}]},
)
"""An HTTP filter for requests that are not idempotent. Its header keeps RETRY_RESET out."""


def own_policy(rule: RouteRule) -> Message:
    """Return the policy of a rule that asks for retries; else an empty message."""
    if not rule.retry:
        return {}
    backoff = {"retry_back_off": {"base_interval": f"{rule.retry.backoff_ms / 1000:.3f}s"}}
    return DEFAULT_POLICY | {
        "retry_on": "connect-failure,refused-stream,reset,retriable-status-codes",
        "num_retries": rule.retry.attempts,
        "retriable_status_codes": list(rule.retry.codes),
        "per_try_timeout": f"{rule.backend_timeout_ms / 1000:.3f}s",
        **(backoff if rule.retry.backoff_ms else {}),
    }
