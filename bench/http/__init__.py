"""The cost of HTTP rules; see :mod:`bench.http.__main__`."""
