"""Parses Gateway API objects and Ingresses, with the validation of their CRDs."""
