"""Decides which failed requests Envoy repeats."""

from typing import Final

from cilia.contracts.gateway_routes import RouteRule
from cilia.xds.messages import Message, extension

DEFAULT_POLICY: Final[Message] = {
    "retry_on": "connect-failure,refused-stream,reset-before-request",  # The backend has processed nothing.
    "num_retries": 3,
    "retry_back_off": {"base_interval": "0.005s"},
    "retry_host_predicate": [extension("retry.host.previous_hosts.v3.PreviousHostsPredicate")],
    "host_selection_retry_max_attempts": 5,
}
"""Clusters have it, because Envoy parses all routes and hosts again when one changes."""
_IS_IDEMPOTENT: Final = "request.method == 'GET' || request.method in ['HEAD', 'OPTIONS', 'PUT', 'DELETE']"
"""CEL builds the list for each request that reaches it."""
RETRY_IDEMPOTENT: Final = {
    "key": "x-envoy-retry-on",
    "value": f"%CEL({_IS_IDEMPOTENT} ? 'reset' : '')%",
}
"""A request header that Envoy's router consumes. It also repeats an idempotent request if the
connection ends before the response. A retry policy cannot make one condition depend on the method.
"""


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
