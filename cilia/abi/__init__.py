"""Python definitions of the C structs, enums and maps of the BPF programs.

``make abi`` (tools/abi.py) generates ``structs``, ``enums``, ``maps``, ``offsets`` and ``defaults``
from BTF; do not edit them. They use the hand-written helpers in ``codec``.
"""
