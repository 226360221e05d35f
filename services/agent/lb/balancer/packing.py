"""Compresses the small records that the agent keeps for each of up to 20,000 Services."""

import msgspec

from cilia.datapath.records import RecordCompressor

_compressor = RecordCompressor()
_encode, _compress = msgspec.msgpack.Encoder().encode, _compressor.compress


def deflate(record: object) -> bytes:
    """Return a record as compressed MessagePack. Equal records give equal bytes."""
    return _compress(_encode(record))


inflate = _compressor.expand
"""Returns the MessagePack of a record that :func:`deflate` compressed."""
