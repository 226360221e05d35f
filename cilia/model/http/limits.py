"""Detects HTTP rules that Envoy cannot enforce. Such a rule matches no request."""

import re
from functools import lru_cache
from typing import Any, Final

from cilia.contracts.layer7 import HeaderMismatch, HttpRule
from cilia.model.http.credentials import MAX_VALUE_BYTES
from cilia.model.http.precedence import MAX_CONDITIONAL_HEADERS, header_name, is_conditional

_HEADER_NAME: Final = re.compile(r":?[-!#$%&'*+.^_`|~0-9A-Za-z]{1,8192}")


def rule_problem(http: HttpRule) -> str:
    """Return why Envoy cannot enforce a rule, or the empty string."""
    for field, expression in (("method", http.method), ("path", http.path), ("host", http.host)):
        if expression and compile_expression(expression) is None:
            return f"{field} {expression!r} is not valid RE2 in both UTF-8 and Latin-1 mode, as Envoy requires"
    for header in http.headers:
        if not _HEADER_NAME.fullmatch(header.name):
            return f"{header.name!r} is not a header name"
        if header.mismatch in (HeaderMismatch.FAIL, HeaderMismatch.LOG):
            continue
        if header_name(header).startswith(":"):
            return f"mismatch {header.mismatch} cannot change the header {header.name}"
        if len(header.value.encode()) > MAX_VALUE_BYTES or set(header.value) & set("\0\r\n"):
            return f"the value of header {header.name} is not one line of at most {MAX_VALUE_BYTES} bytes"
    if sum(map(is_conditional, http.headers)) > MAX_CONDITIONAL_HEADERS:
        return f"headerMatches has more than {MAX_CONDITIONAL_HEADERS} mismatch actions ADD and DELETE"
    return ""


@lru_cache(maxsize=1024)
def compile_expression(expression: str) -> Any:
    """Return an RE2 program for bytes, or None if the expression is not valid."""
    import re2

    options = re2.Options()
    options.log_errors = False
    try:
        re2.compile(expression, options)  # Older versions of Envoy match UTF-8.
        options.encoding = re2.Options.Encoding.LATIN1
        return re2.compile(expression.encode(), options)
    except re2.error:
        return None
