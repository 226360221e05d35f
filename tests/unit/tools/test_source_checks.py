"""Tests the checks of function length, comment width, import cycles and code walkthroughs."""

from textwrap import dedent

import pytest

from tools.source_checks import MAX_FUNCTION_LINES, functions, imports, violations
from tools.tree import Source

WALKS = """# Page
| `make` | no walk: `cilia/none.py` |
## Walks
### A pod
| | file | does |
|---|---|---|
| 1 | `cilia/a.py` | begins (`cilia/helper.py`) |
| 2 | `bpf/b.h` or `bpf/c.h` | ends |

A drop ends in `bpf/drop.h`.

### An event
| 1 | `bpf/b.h` | begins |
## Elsewhere
`cilia/away.py`
"""
THERE = {"cilia/a.py", "cilia/helper.py", "bpf/b.h", "bpf/c.h", "bpf/drop.h"}


def python(text: str, path: str = "cilia/one.py") -> Source:
    """Return a file with an indented text's lines at the margin."""
    return Source(path, dedent(text).lstrip("\n"))


def c(text: str) -> Source:
    return python(text, "bpf/lib/one.h")


def found(source: Source) -> list[tuple[str, int, int]]:
    return [(each.name, each.line, each.lines) for each in functions(source)]


def test_python_functions_are_found_at_any_nesting_depth() -> None:
    source = python(
        '''
        @decorated
        def outer() -> None:
            """Do it."""
            async def inner() -> None:
                pass

        class Thing:
            def method(self) -> None:
                pass
        '''
    )
    assert sorted(found(source)) == [("inner", 4, 2), ("method", 8, 2), ("outer", 2, 4)]


def test_c_function_length_is_measured_from_return_type_to_closing_brace() -> None:
    source = c(
        """
        enum verdict {
            PASS,
        };

        static __always_inline int parse(struct cursor *cursor,
                         int length)
        {
            if (length) {
                return 1;
            }
            return 0;
        }

        SEC("tc")
        int from_pod(struct __sk_buff *ctx)
        {
            return parse(0, 1);
        }
        """
    )
    assert found(source) == [("parse", 5, 8), ("from_pod", 15, 4)]


def test_c_structs_and_initializers_are_not_functions() -> None:
    source = c(
        """
        struct key {
            __u32 size;
        };
        static const struct key KEYS[] = {
            { .size = 1 },
        };
        """
    )
    assert found(source) == []


def test_function_is_reported_only_beyond_the_length_limit() -> None:
    longest = "def long():\n" + "    call()\n" * (MAX_FUNCTION_LINES - 1)
    assert [*violations([python(longest)])] == []
    assert [*violations([python(longest + "    call()\n")])] == ["cilia/one.py:1: long has 61 lines, more than 60"]


def test_wide_c_comment_is_reported_unless_it_holds_a_link() -> None:
    lines = ("/* " + "y" * 97, "\t * " + "y" * 90, " * https://" + "y" * 99, "int " + "y" * 99)
    assert [*violations([Source("bpf/a.h", "\n".join(lines))])] == ["bpf/a.h:2: comment beyond column 100"]


def test_import_graph_includes_nested_first_party_imports() -> None:
    sources = [
        python("import cilia.b\nimport os\n", "cilia/a.py"),
        python("def f():\n    from cilia import c\n", "cilia/b.py"),
        python("from cilia.a import Thing\n", "cilia/c.py"),
        python("import cilia.a\n", "tests/d.py"),
    ]
    assert imports(sources) == {
        "cilia.a": frozenset({"cilia.b"}),
        "cilia.b": frozenset({"cilia.c"}),
        "cilia.c": frozenset({"cilia.a"}),
    }


def test_package_reexporting_its_modules_is_not_import_cycle() -> None:
    sources = [
        python("from cilia.table.shard import Shard\n", "cilia/table/__init__.py"),
        python("from cilia.table import wire\n", "cilia/table/shard.py"),
        python("", "cilia/table/wire.py"),
    ]
    assert [*violations(sources)] == []


def test_import_graph_counts_name_imported_from_package_as_dependency_on_it() -> None:
    sources = [
        python("from cilia.table.shard import Shard\n", "cilia/table/__init__.py"),
        python("from cilia.table import Shard, wire\n", "cilia/table/shard.py"),
        python("", "cilia/table/wire.py"),
    ]
    assert [*violations(sources)] == ["modules import each other: cilia.table, cilia.table.shard"]


def wrong(page: str) -> list[str]:
    return [*violations([Source(path, "") for path in THERE], page)]


def test_walkthroughs_may_share_files_and_other_sections_are_not_checked() -> None:
    assert wrong(WALKS) == []


@pytest.mark.parametrize(
    ("before", "after", "line", "said"),
    [
        ("`cilia/a.py`", "`cilia/gone.py`", 7, "there is no cilia/gone.py"),
        ("(`cilia/helper.py`)", "(`cilia/gone.py`)", 7, "there is no cilia/gone.py"),
        ("`bpf/drop.h`", "`bpf/gone.h`", 10, "there is no bpf/gone.h"),
        ("| 2 |", "| 3 |", 8, "step 3 should be 2"),
        ("`bpf/b.h` or", "`cilia/a.py` or", 8, "cilia/a.py is passed twice"),
    ],
)
def test_docs_code_walkthrough_check_reports_missing_or_repeated_files(
    before: str, after: str, line: int, said: str
) -> None:
    assert wrong(WALKS.replace(before, after, 1)) == [f"CONTRIBUTING.md:{line}: {said}"]
