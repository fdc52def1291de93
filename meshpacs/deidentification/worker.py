"""The process that de-identifies: `python -m meshpacs.deidentification.worker [ocr]`.

It has the limits of a decoder (see `transcoding/worker.py`), because it decodes images, too. With
`ocr` it loads the models, which take much memory, and only finds text.
"""

import sys

import msgspec

from meshpacs.common.errors import Reason, Refused
from meshpacs.common.limits import DEIDENTIFIER_IDLE_S, OCR_BYTES
from meshpacs.deidentification import rules, vocabulary
from meshpacs.deidentification.instance import CAN_RENDER, clean, inspect
from meshpacs.deidentification.jobs import Cleaning, Inspection, Job
from meshpacs.deidentification.ocr import load_reader, search
from meshpacs.deidentification.vendors.lists import lists
from meshpacs.transcoding.transfer_syntax import CheckSize
from meshpacs.transcoding.worker import serve_jobs


def main() -> None:
    """Do jobs until there are no more."""
    rules.table()
    vocabulary.load()
    lists()
    read = load_reader() if "ocr" in sys.argv else None

    def run(job: Job, data: bytes, check: CheckSize) -> bytes:
        try:
            if isinstance(job, Inspection):
                return msgspec.msgpack.encode(inspect(data, job, check))
            if isinstance(job, Cleaning):
                return clean(data, job, check)
            assert read is not None
            check(OCR_BYTES)
            return msgspec.json.encode(search(read, data, job.columns, job.rows))
        except (Refused, MemoryError):
            raise
        except Exception as error:
            # The error's own message may contain a value of the data set.
            what = "An instance cannot be de-identified: {name}."
            raise Refused(Reason.MALFORMED, what).format(name=type(error).__name__) from error

    imports = ("meshpacs.deidentification.pictures",) if CAN_RENDER else ()
    serve_jobs(Job, run, imports, idle_s=DEIDENTIFIER_IDLE_S)


if __name__ == "__main__":
    main()
