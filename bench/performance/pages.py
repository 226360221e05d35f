"""Generates docs/performance/results.md, its chart and the README's figures from recorded results.

Run ``python -m bench.performance.pages``. In a template, ``{BENCHMARK:FIGURE}`` stands for a
figure's median and unit. ``{BENCHMARK:FIGURE range}`` adds its lowest and highest sample.
"""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from bench.chart import draw
from bench.performance.record import BENCHMARKS, RESULTS, VERSUS, Run
from bench.report import Figure
from tools.tree import ROOT

_TEMPLATES: Final = Path(__file__).with_name("templates")
_FIGURE: Final = re.compile(r"\{(\w+):([^ }]+)( range)?\}")
_README_SECTION: Final = re.compile(r"^## Measured\n.*?(?=\n## )", re.MULTILINE | re.DOTALL)
_SUFFIXES: Final = {
    **dict.fromkeys(("ratio", "messages", "processes", "requests", "watches", "entries", "packets"), ""),
    **dict.fromkeys(("/s", "1/s", "per_s"), "/s"),
    **dict.fromkeys(("%", "percent"), "%"),
    "mb": " MB",
    "gbit_per_s": " Gbit/s",
    "us": " µs",
}
"""Units that the page does not print as the benchmarks spell them."""
Results = Mapping[str, Mapping[str, Figure]]


def format_number(value: float) -> str:
    """Round to three significant digits and at most two decimals, without an exponent."""
    return f"{float(f'{value:.3g}'):,.2f}".rstrip("0").rstrip(".")


def fill(template: str, results: Results) -> str:
    """Replace a template's placeholders with figures.

    Raises:
        LookupError: The results lack a figure.
    """

    def format_figure(match: re.Match[str]) -> str:
        benchmark, name, with_range = match.groups()
        if (figure := results.get(benchmark, {}).get(name)) is None:
            raise LookupError(f"the results of bench.{benchmark} have no figure {name!r}")
        text = format_number(figure.value) + _SUFFIXES.get(figure.unit, f" {figure.unit}")
        if with_range and figure.n > 1:
            text += f" ({format_number(figure.low)} to {format_number(figure.high)})"
        return f"{text}, *extrapolated*" if figure.note.startswith("COMPUTED") else text

    return _FIGURE.sub(format_figure, template)


def read_results(name: str) -> tuple[Run, dict[str, Figure]]:
    """Return a benchmark's recorded run, and its figures by name."""
    first, *lines = (RESULTS / f"{name}.jsonl").read_bytes().splitlines()
    figures = (msgspec.json.decode(line, type=Figure) for line in lines)
    return msgspec.json.decode(first, type=Run), {figure.name: figure for figure in figures}


def render() -> dict[Path, str]:
    """Return the text of each generated file.

    Raises:
        ValueError: Results that the page attributes to one machine come from several.
    """
    recorded = {name: read_results(name) for name in (*BENCHMARKS, VERSUS)}
    runs = [run for run, _ in recorded.values()]
    results = {name: figures for name, (_, figures) in recorded.items()}
    if len(machines := {run.machine for name, (run, _) in recorded.items() if name != VERSUS}) > 1:
        raise ValueError(f"the results come from different machines {sorted(machines)}; record all of them again")
    facts = {
        "machine": runs[0].machine,
        "versus_machine": recorded[VERSUS][0].machine,
        "commits": ", ".join(dict.fromkeys(run.commit for run in runs)),
        "minutes": round(sum(run.seconds for run in runs) / 60),
    }
    page, section = (
        fill((_TEMPLATES / name).read_text(), results).format_map(facts) for name in ("performance.md", "readme.md")
    )
    return {
        ROOT / "docs/performance/results.md": page,
        ROOT / "docs/performance/datapath.svg": draw(results["datapath"], runs[0].machine),
        ROOT / "README.md": _README_SECTION.sub(lambda _: section, (ROOT / "README.md").read_text()),
    }


if __name__ == "__main__":
    for path, content in render().items():
        path.write_text(content)
