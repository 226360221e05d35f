"""Injects faults: full disks, broken links, clock steps, etcd restores and untrusted hosts."""
