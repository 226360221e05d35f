"""Requests and responses over NATS, including the API requests that every component serves."""
