"""Validates label selectors and namespaces, as argparse types for options and flow filters."""

import argparse

from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.names import LABEL_IN_WORDS, is_label


def parse_selector(text: str) -> LabelSelector:
    """Read a label selector."""
    try:
        return LabelSelector.parse(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def parse_namespace(text: str) -> str:
    """Read the name of a namespace."""
    if not is_label(text):
        raise argparse.ArgumentTypeError(f"{text!r} is not a valid namespace: {LABEL_IN_WORDS}")
    return text
