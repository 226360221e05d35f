"""Transparent proxy that applies policies' DNS rules to DNS over TCP (bpf/maps/dns_proxy.h)."""
