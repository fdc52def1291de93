"""The process that runs JPEG-LS for chunks: `python -m meshpacs.compression.worker`.

It has the limits of `transcoding/worker.py`. It is separate from the decoder processes, because
there a chunk could wait for a long video, and because they take several times as long to start.
"""

from meshpacs.common.structs import Frozen
from meshpacs.compression.codecs import Undecodable
from meshpacs.transcoding.worker import serve_jobs


class Encode(Frozen, tag=True):
    """Encode a chunk. The answer is empty if it has no image."""


class Decode(Frozen, tag=True):
    """Decode a chunk. The answer is empty if it is invalid."""

    size_bytes: int


def serve() -> None:
    """Run encoding and decoding jobs until the input ends."""
    from meshpacs.compression import jpeg_ls

    def run(job: Encode | Decode, data: bytes, _check: object) -> bytes:
        if isinstance(job, Encode):
            return jpeg_ls.encode(data)
        try:
            return jpeg_ls.decode(data, job.size_bytes)
        except Undecodable:
            return b""

    serve_jobs(Encode | Decode, run, (), reads_data_sets=False)


if __name__ == "__main__":
    serve()
