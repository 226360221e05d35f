"""Writes YAML whose strings stay strings in kubectl and Helm.

Go's YAML parser reads more words as booleans or numbers than PyYAML does: ``y``, ``08``, or a short
Git hash such as ``1234e56``. PyYAML would not put them in quotes.
"""

import re
from typing import Final

import yaml

_NOT_A_STRING_IN_GO: Final = re.compile(
    r"([yYnN]|[-+]?(0[xXoObB][0-9a-fA-F_]+|(\.[0-9_]+|[0-9][0-9_]*(\.[0-9_]*)?)([eE][-+]?[0-9_]+)?))$"
)


class _FastDumper(yaml.CSafeDumper):
    """libyaml's writer. It is ten times as fast, which matters for a thousand policies."""


class _UnicodeDumper(yaml.SafeDumper):
    """PyYAML's own writer. Unlike libyaml, it does not escape characters above U+FFFF."""


for _dumper in (_FastDumper, _UnicodeDumper):
    _dumper.add_implicit_resolver("!go", _NOT_A_STRING_IN_GO, "yYnN+-.0123456789")


def write_yaml(*documents: object, sort_keys: bool = False) -> str:
    """Return plain data as a stream of YAML documents."""
    text = str(yaml.dump_all(documents, Dumper=_FastDumper, sort_keys=sort_keys, allow_unicode=True))
    if "\\U" in text:
        return str(yaml.dump_all(documents, Dumper=_UnicodeDumper, sort_keys=sort_keys, allow_unicode=True))
    return text
