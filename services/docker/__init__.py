"""Connects Docker and Podman containers to Cilia. :mod:`.__main__` runs the network driver.

Docker calls :mod:`.plugin` while a container starts and stops. :mod:`.reconciler` repairs whatever
those calls missed, so the driver stores only the host ports that it chose. :mod:`.host` manages the
containers' routes and published ports.
"""
