"""The ICC profile of sRGB (IEC 61966-2-1), which a colour presentation state must have."""

import struct

WHITE = 0.9642, 1.0, 0.8249
"""The white point D50, as X, Y and Z."""

PRIMARIES = {
    b"rXYZ": (0.4361, 0.2225, 0.0139),
    b"gXYZ": (0.3851, 0.7169, 0.0971),
    b"bXYZ": (0.1431, 0.0606, 0.7141),
}
"""The sRGB primaries, adapted to D50."""

HEADER_BYTES = 128


def srgb_profile() -> bytes:
    """An ICC profile of version 2 for an input device, as PS3.3 C.11.15.1.1 requires."""
    linear = (
        value / 12.92 if value <= 0.04045 else ((value + 0.055) / 1.055) ** 2.4
        for value in (level / 255 for level in range(256))
    )
    curve = struct.pack(">4s4xI256H", b"curv", 256, *(round(value * 0xFFFF) for value in linear))
    tags = {
        b"desc": struct.pack(">4s4xI8s80x", b"desc", 5, b"sRGB"),
        b"cprt": struct.pack(">4s4x8s", b"text", b"None"),
        **{tag: b"XYZ \0\0\0\0" + _xyz(v) for tag, v in (PRIMARIES | {b"wtpt": WHITE}).items()},
        **dict.fromkeys((b"rTRC", b"gTRC", b"bTRC"), curve),
    }
    table = struct.pack(">I", len(tags))
    at = HEADER_BYTES + 4 + 12 * len(tags)
    for tag, data in tags.items():
        table += struct.pack(">4sII", tag, at, len(data))
        at += len(data)
    kind = b"scnrRGB XYZ "
    date = (2026, 1, 1, 0, 0, 0)
    header = struct.pack(">I4xI12s6H4s28x", at, 0x0210_0000, kind, *date, b"acsp") + _xyz(WHITE)
    return b"".join((header.ljust(HEADER_BYTES, b"\0"), table, *tags.values()))


def _xyz(values: tuple[float, float, float]) -> bytes:
    return struct.pack(">3i", *(round(value * 0x10000) for value in values))
