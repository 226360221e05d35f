"""Common Expression Language filters, using Google's runtime from the ``cel`` extra (60 MB)."""

import re
from collections.abc import Callable
from typing import Final

from cilia.hubble.schema import POOL, Proto

MAX_LENGTH: Final = 1024
MAX_MACROS: Final = 2
"""Macros bind values, and each may multiply the size of one: the runtime bounds only iterations."""
_MACRO: Final = re.compile(r"\b(?:all|exists|exists_one|map|filter)\s*(?:\(|//)")


def compile_expression(text: str) -> Callable[[Proto], bool]:
    """Return the test that an expression makes of ``_flow``; an error in it is no match.

    Raises:
        ValueError: It is no condition, or there is no runtime.
    """
    loops = len(_MACRO.findall(text))
    if len(text) > MAX_LENGTH or loops > MAX_MACROS or (loops and "+" in text):
        raise ValueError(
            f"use at most {MAX_LENGTH} characters and {MAX_MACROS} macros such as exists(); do not combine + with a macro"
        )
    try:
        from cel_expr_python import cel
    except ImportError:
        raise ValueError("CEL filters need the extra 'cel', which is not installed on this server") from None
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
        except RuntimeError:  # beyond its budget of iterations
            return False

    return holds
