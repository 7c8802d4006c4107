"""How the broker stores what a client sent: a client may leave records as they are though a codec was set."""

import struct

from wire import ask_leader

#: By their numbers in a batch's attributes.
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
FETCH, VERSION, BYTES_MAX = 1, 4, 1 << 20


def codec_at(address, topic, offset):
    """The codec of the batch that has this offset in partition 0. The broker compresses nothing itself."""
    name = topic.encode()
    request = struct.pack(">hhihiiiibi", FETCH, VERSION, 0, -1, -1, 1000, 1, BYTES_MAX, 0, 1)
    request += struct.pack(">h", len(name)) + name + struct.pack(">iiqi", 1, 0, offset, BYTES_MAX)
    start = 4 + 4 + 4 + 2 + len(name) + 4  # behind correlation, throttle time, and the topic
    partition = ask_leader(address, topic, request, start + 4)[start:]
    error, batch = struct.unpack_from(">h", partition, 4)[0], partition[30:]
    assert error == 0 and batch, f"offset {offset} can't be fetched: error {error}"
    return CODECS[struct.unpack_from(">h", batch, 21)[0] & 7]
