"""Validates changes to policies, and stores them in etcd transactions."""
