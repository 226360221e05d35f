"""Generates the list of drop reasons from the comments in the data plane's C header."""

import re
from collections.abc import Iterator
from typing import Final

from cilia.abi.enums import DropReason
from services.agent.core.flows.naming import reason_name
from tools.reference.markdown import sentence, table
from tools.tree import ROOT

_COMMENT: Final = r"/\*((?:(?!\*/).)*)\*/"
_DROP_REASON: Final = re.compile(rf"(?:{_COMMENT}\n)?\tDROP_(\w+) = \d+, *(?:{_COMMENT})?", re.DOTALL)
_INTRODUCTION: Final = """\
# Drop reasons

`cilia monitor --drops` shows why the data plane dropped a packet. Numbers below 240 match Cilium's, and the
others exist only in Cilia. [Troubleshooting](../operations/troubleshooting.md#drop-reasons) says what to do."""


def render() -> Iterator[str]:
    """Yield the blocks of the page."""
    header = (ROOT / "bpf/lib/base/drop_reasons.h").read_text()
    causes = {name: (above or beside).replace("\n\t *", "") for above, name, beside in _DROP_REASON.findall(header)}
    rows = [(f"`{reason_name(each)}`", str(each.value), sentence(causes[each.name])) for each in DropReason]
    yield _INTRODUCTION
    yield table(("reason", "number", "cause"), sorted(rows))
