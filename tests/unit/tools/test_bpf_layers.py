"""The check of the BPF headers' include order."""

import pytest

from tools.bpf_layers import compile_faults, order_faults, read_includes
from tools.build import ROOT


def test_bpf_headers_follow_include_order():
    includes = read_includes(ROOT)
    assert "lib/pipeline/stage.h" in includes
    assert list(order_faults(includes)) == []


@pytest.mark.parametrize(
    ("includes", "message"),
    [
        ({"lib/ct/a.h": ["lib/nat/b.h"]}, "bpf/lib/ct/a.h: includes lib/nat/b.h, which is above the layer lib/ct"),
        ({"maps/a.h": ["lib/base/b.h"]}, "bpf/maps/a.h: includes lib/base/b.h, which is above the layer maps"),
        ({"lib/a.h": []}, "bpf/lib/a.h: lib is not a layer"),
        ({"lib/ct/a.h": ["lib/ct/b.h"], "lib/ct/b.h": ["lib/ct/a.h"]}, "include cycle: lib/ct/"),
    ],
)
def test_bpf_header_that_violates_include_order_is_reported(includes, message):
    (fault,) = order_faults(includes)
    assert fault.startswith(message)


def test_bpf_header_that_does_not_compile_alone_is_reported(tmp_path):
    folder = tmp_path / "bpf/lib/base"
    folder.mkdir(parents=True)
    (folder / "good.h").write_text("static inline int one(void) { return 1; }\n")
    (folder / "bad.h").write_text("static inline int two(void) { return one() + 1; }\n")
    (fault,) = compile_faults(tmp_path, read_includes(tmp_path))
    assert fault.startswith("bpf/lib/base/bad.h: does not compile on its own")
