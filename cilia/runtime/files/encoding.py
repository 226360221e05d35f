"""Decodes users' text files, which editors and shells save as UTF-8, UTF-16 or UTF-32."""

import codecs
from typing import Final

_BOMS: Final = (
    (codecs.BOM_UTF32_LE, "UTF-32"),  # begins with the mark of UTF-16, so it comes first
    (codecs.BOM_UTF32_BE, "UTF-32"),
    (codecs.BOM_UTF16_LE, "UTF-16"),
    (codecs.BOM_UTF16_BE, "UTF-16"),
)


class BadEncoding(ValueError):
    """A file has bytes that are invalid in its encoding."""

    def __init__(self, encoding: str, error: UnicodeDecodeError) -> None:
        line = error.object[: error.start].decode(error.encoding, "replace").count("\n") + 1
        byte = error.object[error.start]
        super().__init__(
            f"line {line} has the byte 0x{byte:02x}, which is not valid {encoding}; save the file as UTF-8"
        )


def decode_text(data: bytes) -> str:
    """Return the text of a file in UTF-8, UTF-16 or UTF-32, without its byte-order mark.

    Raises:
        BadEncoding: The file has another encoding. Latin-1 and other code pages cannot be told
            apart, so none is guessed.
    """
    encoding = _detect_encoding(data)
    try:
        return data.decode(encoding).removeprefix("\ufeff")
    except UnicodeDecodeError as error:
        raise BadEncoding(encoding, error) from None


def _detect_encoding(data: bytes) -> str:
    """Use the byte-order mark, or the zero byte of a first ASCII character (YAML 1.2, 5.2)."""
    for mark, encoding in _BOMS:
        if data.startswith(mark):
            return encoding
    return {0: "UTF-16-BE", 1: "UTF-16-LE"}.get(data.find(0, 0, 2), "UTF-8")
