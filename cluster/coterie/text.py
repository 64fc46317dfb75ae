"""Read the files that people write: settings, secrets, tokens, and the input of commands.

Text is UTF-8. Some editors and PowerShell begin it with a byte-order mark, which is not part of the text.
The message of each `ValueError` continues a sentence that begins with the name of the file.
"""

from __future__ import annotations

from pathlib import Path
from typing import IO, Final

FILE_BYTES_MAX: Final = 16 << 20
_PIECE_BYTES: Final = 64 << 10


def read_text(path: Path, bytes_max: int = FILE_BYTES_MAX) -> str:
    """Return the text of a file.

    Raises:
        OSError: it cannot be read.
        ValueError: it is too large, or not UTF-8.
    """
    return decoded(read_bytes(path, bytes_max))


def read_bytes(path: Path, bytes_max: int = FILE_BYTES_MAX) -> bytes:
    """Return the content of a file; raise ValueError if it is too large."""
    with path.open("rb") as file:
        return read_limited(file, bytes_max)


def read_limited(file: IO[bytes], bytes_max: int) -> bytes:
    """Return the rest of a file; raise ValueError as soon as it is too large."""
    # One `read(bytes_max)` would allocate that much, also for a small file.
    data = bytearray()
    while piece := file.read(_PIECE_BYTES):
        data += piece
        if len(data) > bytes_max:
            raise ValueError(f"is larger than {bytes_max} bytes")
    return bytes(data)


def decoded(data: bytes) -> str:
    """Return a text without its byte-order mark; raise ValueError if it is not UTF-8."""
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise ValueError(f"is not UTF-8 text (line {line}); save it as UTF-8") from None
