"""Loads BPF objects, and accesses their maps, programs and links through libbpf.

This is the only package that calls bpf(2). The objects are compiled at build time (tools/build.py).
Maps and links are pinned, so that they outlive the process.

Every call is synchronous and releases the GIL. Calls that wait for an RCU grace period or for the
RTNL lock are documented as such, and must run in a worker thread.
"""
