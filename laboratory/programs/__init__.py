"""Runs real programs for tests: etcd, NATS, systemd, Cilia's components and earlier releases."""
