"""An object that fails holds up no other."""

from contextlib import closing

from meshpacs.archive.s3 import client, transfers
from tests.archive.s3.faulty_store import faulty_store
from tests.archive.s3.test_storage import Site, image
from tests.dataset.small_files import take


def test_ten_uploads_that_always_fail_do_not_hold_up_the_eleventh(tmp_path, monkeypatch):
    monkeypatch.setattr(client, "ATTEMPTS", 1)
    monkeypatch.setattr(transfers, "BATCH", 1)
    monkeypatch.setattr(transfers, "RETRY_S", -100)  # a failed upload is due again at once
    tried = []

    def refuse_the_first_ten(method, key):
        if method != "PUT" or "probe" in key:
            return None
        tried.append(key)
        return (500, "InternalError") if key in tried[:10] else None

    with faulty_store() as store:
        store.new_folder = lambda: store.url
        site = Site(tmp_path, store)
        with closing(site.archive) as archive:
            site.move()
            store.fault = refuse_the_first_ten
            for number in range(11):
                take(archive, image(number))
            for _ in range(11):
                archive.s3.step(site.address)
            assert (len({*tried}), archive.s3.uploaded()[0]) == (11, 1)
