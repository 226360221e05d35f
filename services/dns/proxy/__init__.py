"""Transparent proxy for DNS over TCP under DNS rules (bpf/maps/dns_proxy.h)."""
