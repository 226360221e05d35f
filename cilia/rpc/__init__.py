"""Requests and responses over NATS, including the calls that every component serves."""
