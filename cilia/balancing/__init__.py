"""The language of services: objects as users write them, read and checked; pure."""
