"""Writes the converted Helm values, for ``cilia migrate check --write-values``."""

import re
from collections.abc import Collection
from pathlib import Path
from typing import Final

from cilia.cli.commands.output import inform, warn
from cilia.contracts.migration import MigrationReport, Support
from cilia.runtime.errors import BadInput
from cilia.runtime.text.yaml_writer import write_yaml

_HEADER: Final = "# Converted from Cilium's values, for 'cilia install -f'.\n"
_INCOMPLETE: Final = "it may lack settings that the report lists as unknown or unsupported"


def write_values(report: MigrationReport, path: Path) -> None:
    """Write one file, or one for each installation if the path is a directory.

    Raises:
        BadInput: There are no values, several for one file, or a file exists already.
    """
    texts = {name: write_yaml(values, sort_keys=True) for name, values in report.values.items()}
    if not texts:
        raise BadInput("--write-values", "found no Helm values of Cilium; select them with -f or --values")
    if path.is_dir():
        files = {path / f"{stem}.yaml": [name] for stem, name in _choose_stems(texts).items()}
    elif len(set(texts.values())) == 1:
        files = {path: [*texts]}
    else:
        found = f"found different installations of Cilium ({', '.join(texts)})"
        raise BadInput("--write-values", f"{found}; name a directory, or select one with -f or --values")
    if existing := next(filter(Path.exists, files), None):
        raise BadInput(f"--write-values {existing}", "File exists")
    bad = (each for each in report.findings if each.support in (Support.UNKNOWN, Support.UNSUPPORTED))
    doubtful = {name for each in bad if each.subject.startswith(("value", "file")) for name in each.installations}
    for file, names in files.items():
        note = "" if doubtful.isdisjoint(names) else f"# Incomplete: {_INCOMPLETE}.\n"
        try:
            with file.open("x", encoding="utf-8") as output:
                output.write(_HEADER + note + texts[names[0]])
        except OSError as error:
            raise BadInput(f"--write-values {file}", error.strerror or str(error)) from None
        inform(f"wrote {file}" if file == path else f"wrote {file} for {names[0]}")
        if note:
            warn(f"{file} is incomplete: {_INCOMPLETE}")


def _choose_stems(names: Collection[str]) -> dict[str, str]:
    """Name each installation's file after the words that tell it from the others."""
    words = {name: re.findall(r"[\w-]+", re.sub(r"\.ya?ml|:\d+| in ", " ", name).lower()) for name in names}
    stems: dict[str, str] = {}
    for name, own in words.items():
        distinct = (word for word in own if not all(word in each for each in words.values()))
        stem = "-".join(dict.fromkeys(distinct))[-100:] or "cilia"
        while stem in stems:
            stem += f"-{len(stems)}"
        stems[stem] = name
    return stems
