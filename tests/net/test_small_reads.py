"""Reads into a buffer that is kept."""

import asyncio
import socket
import tracemalloc

from coterie.net.small_reads import LARGE_BYTES, SMALL_BYTES, open_streams


async def test_a_small_message_needs_no_large_allocation():
    ours, theirs = socket.socketpair()
    with theirs:
        reader, writer = await open_streams(ours, limit=100)
        tracemalloc.start()
        try:
            for line in (b"first\n", b"next\n"):
                theirs.sendall(line)
                assert await reader.readline() == line
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
            writer.close()
    assert peak_bytes < LARGE_BYTES


async def test_a_large_message_arrives_whole_and_in_large_reads():
    message = bytes(range(251)) * 4_000
    ours, theirs = socket.socketpair()
    with theirs:
        theirs.setblocking(False)
        reader, writer = await open_streams(ours, limit=len(message))
        protocol = writer.transport.get_protocol()
        assert len(protocol.get_buffer(-1)) == SMALL_BYTES
        _, received = await asyncio.gather(
            asyncio.get_running_loop().sock_sendall(theirs, message),
            reader.readexactly(len(message)),
        )
        writer.close()
    assert received == message
    assert len(protocol.get_buffer(-1)) == LARGE_BYTES
