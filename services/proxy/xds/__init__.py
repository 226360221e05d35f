"""A server for Envoy's incremental configuration protocol (delta xDS over ADS). It knows Envoy's
resource types, but nothing about policy.
"""
