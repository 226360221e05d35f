"""Implements Hubble's gRPC API and flow format, so that Hubble's clients work with Cilia."""
