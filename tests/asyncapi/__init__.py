"""Checks the bus with programs from npm: AsyncAPI's parser, and NATS' service client."""
