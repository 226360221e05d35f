"""Sockets that are balanced: whose they are, and their end when their backend goes."""
