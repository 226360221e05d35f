"""Evaluates Hubble's flow filters in Common Expression Language (CEL), and its DNS query filters.

CEL needs Google's runtime, which the optional ``cel`` extra installs (60 MB).
"""

import json
import re
from collections.abc import Callable
from fnmatch import fnmatchcase
from typing import Final

from cilia.flows.hubble.schema import POOL, Proto, message_class

MAX_LENGTH: Final = 1024
MAX_MACROS: Final = 2
"""Macros are limited because each can multiply a value's size. The runtime limits only loops."""
_MACRO_RE: Final = re.compile(r"\b(?:all|exists|exists_one|map|filter)\s*(?:\(|//)")
_GLOB_LIKE: Final = re.compile(r"(\^?)((?:[\w-]|\\\.|\.[*+]?)*)(\$?)", re.ASCII)
"""A regular expression that a shell pattern can express."""
_REGEX_TO_GLOB: Final = {r"\.": ".", ".": "?", ".*": "*", ".+": "?*"}


def compile_query(text: str) -> Callable[[Proto], bool]:
    """Return a test that searches a flow's DNS query for an RE2 expression.

    With Python's ``re``, a client's expression could take exponential time. Plain expressions
    therefore become shell patterns, and others go to the RE2 of the CEL runtime.

    Raises:
        ValueError: The expression is invalid, or needs a runtime that is not installed.
    """
    if len(text) <= MAX_LENGTH and (plain := _GLOB_LIKE.fullmatch(text)):
        body = re.sub(r"\\\.|\.[*+]?", lambda dot: _REGEX_TO_GLOB[dot[0]], plain[2])
        glob = f"{'' if plain[1] else '*'}{body}{'' if plain[3] else '*'}"
        return lambda flow: fnmatchcase(flow.l7.dns.query, glob)
    search = f"_flow.l7.dns.query.matches({json.dumps(text)})"
    if not compile_expression(f"{search} in [true, false]")(message_class("flow.Flow")()):
        raise ValueError(f"{text!r} is not a valid RE2 expression")
    return compile_expression(search)


def compile_expression(text: str) -> Callable[[Proto], bool]:
    """Compile an expression over ``_flow`` into a predicate. An evaluation error means no match.

    Raises:
        ValueError: The expression is invalid, too complex or not boolean, or the CEL runtime is not
            installed.
    """
    loops = len(_MACRO_RE.findall(text))
    if len(text) > MAX_LENGTH or loops > MAX_MACROS or (loops and "+" in text):
        raise ValueError(
            f"the CEL filter is too complex: use at most {MAX_LENGTH} characters "
            f"and {MAX_MACROS} macros such as exists(); do not combine + with a macro"
        )
    try:
        from cel_expr_python import cel
    except ImportError:
        raise ValueError(
            "CEL filters need Cilia's optional Python extra 'cel', which is not installed on this server"
        ) from None
    environment = cel.NewEnv(POOL, variables={"_flow": cel.Type("flow.Flow")}, container="flow")
    try:
        expression = environment.compile(text)
    except RuntimeError as error:
        raise ValueError(str(error)) from None
    if expression.return_type() != cel.Type.BOOL:
        raise ValueError(f"{text!r} is not a boolean expression")

    def holds(flow: Proto) -> bool:
        try:
            return expression.eval(data={"_flow": flow}).value() is True
        except RuntimeError:  # the iteration limit was exceeded
            return False

    return holds
