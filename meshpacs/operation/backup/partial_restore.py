"""`Backups.restore`: restores one study, or all that the archive lacks, from this node's backup.

The home keeps its current keys, notes, restrictions and users, and they take precedence. A study's
manifests and correction are stored before its images. So the images are never visible with another
owner or Patient ID, under which a restriction would miss them.
"""

import sqlite3
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import trio

from meshpacs.archive.archive import Archive
from meshpacs.archive.erased_instances import FETCHED, OWN
from meshpacs.archive.files.folder_id import REPLACED_FILE
from meshpacs.archive.s3.bucket import object_id
from meshpacs.archive.unreadable import is_store_down
from meshpacs.common.disk import disk_fault, make_folder, remove_file, replace_file, sync_folder
from meshpacs.common.errors import Damaged, LocalFault, Unavailable
from meshpacs.common.ids import Micros
from meshpacs.common.logger import log
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Component, Mutable, field
from meshpacs.common.tally import NotDone, Tally
from meshpacs.mesh.fetching.fetch_services import FetchServices
from meshpacs.mesh.signed_notes.study_notes import Act
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.erasure.erased_copies import ErasedCopies
from meshpacs.node.signed_notes.exchange import NoteExchange
from meshpacs.operation.backup.backup import only_backup
from meshpacs.operation.backup.catalog import (
    Catalog,
    Decisions,
    ImageState,
    SavedImage,
    SavedStudy,
    open_catalog,
)
from meshpacs.operation.backup.folder import BackupFolder, make_durable, write_file

DAMAGED = "Missing or damaged in the backup."

DELETED = "Deleted here. --study STUDY_UID restores a deleted study."

ERASED = "Erased, or restricted to another clinic (`meshpacs erase --list`)."


class RestoredImages(Mutable):
    """The result of a restore. All counts but `studies` are of images."""

    made_us: Micros = 0
    """When the backup was made."""
    studies: int = 0
    """Studies of which images were restored."""
    restored: int = 0
    bytes: int = 0
    present: int = 0
    """Images that the archive already had."""
    deleted: int = 0
    """Images that were left out because they had been deleted on purpose."""
    erased: int = 0
    """Images that were left out or hidden: they are erased, or restricted to another clinic."""
    hidden: int = 0
    """The `erased` images that were restored as hidden ones."""
    damaged_images: int = 0
    damaged_studies: list[str] = field(default_factory=list)
    tally: Tally = Tally()
    """The closing count. Its `done` is the sum of `restored` and `present`."""


class StudyRestore(Mutable):
    """Puts studies of a backup into an open archive. For worker threads."""

    backup: BackupFolder
    archive: Archive
    decisions: Callable[[], Decisions]
    """Returns the node's present decisions."""
    prepare: Callable[[SavedStudy], None] = lambda _: None
    """Called when manifests and correction are stored, before the images."""
    result: RestoredImages = field(default_factory=RestoredImages)
    not_done: list[NotDone] = field(default_factory=list)

    def run(self, study: SavedStudy, *, named: bool = False) -> bool:
        """Restore a study's missing images; returns whether any became visible.

        If a user has `named` the study, deleted and damaged images are restored, too.
        """
        archive = self.archive
        result = self.result
        decisions = self.decisions()
        archive.compare_study(study.uid)  # the index outlives a lost disk of images
        unreadable = archive.unreadable.all()
        lacking = [
            image
            for image in study.images.values()
            if not self._has(image, verify=named or object_id(image.instance.name) in unreadable)
        ]
        result.present += len(study.images) - len(lacking)
        for origin, (version, signed) in study.manifests.items():
            if lacking or version > decisions.erasure(study.uid, origin).version:
                archive.manifests.keep(study.uid, origin, version, signed)
        stored = archive.manifests.of(study.uid)
        study.add_manifests((origin, *manifest) for origin, manifest in stored.items())
        erased = decisions.erased(study)
        wanted = []
        left_out = Counter[str]()
        for image in lacking:
            if image.key in erased:
                result.erased += 1
                is_kept = decisions.is_held(study.uid) or (
                    decisions.is_only_restricted(study.uid) and not self._was_deleted(image)
                )
                left_out[ERASED] += not is_kept or self.hide(study.uid, image)
            elif not named and self._was_deleted(image):
                result.deleted += 1
                left_out[DELETED] += 1
            else:
                wanted.append(image)
        self.not_done += (NotDone(study.uid, *item, is_fault=False) for item in left_out.items())
        return bool(wanted) and self._store(study, wanted)

    def _has(self, image: SavedImage, *, verify: bool) -> bool:
        name = image.instance.name
        if verify:
            try:
                self.archive.verify(name.root, name.transfer_syntax)
            except (Damaged, Unavailable) as fault:  # a damaged one leaves the index
                return is_store_down(fault) and self.archive.has_content(name)
            self.archive.unreadable.remove([object_id(name)])
        return self.archive.has_content(name)

    def _was_deleted(self, image: SavedImage) -> bool:
        name = image.instance.name
        is_deleted = image.deleted or self.archive.was_deleted(name)
        return is_deleted and not self.archive.has_content(name)

    def _store(self, study: SavedStudy, images: Sequence[SavedImage]) -> bool:
        if (correction := study.correction) is not None:
            decisions = self.decisions()
            if not correction.published and decisions.notes.about(
                decisions.digest(study.uid), Act.CORRECT
            ):  # it was signed after the backup, and may have been withdrawn
                correction = correction._replace(published=1)
            self.archive.restore_correction(study.uid, correction)
        self.prepare(study)
        files = {image.instance: self.backup.image_path(image.instance.name) for image in images}
        restored = self.archive.restore_instances(files, self.backup.open_image)
        if restored:
            self.result.studies += 1
        self.result.restored += len(restored)
        self.result.bytes += sum(files[instance].stat().st_size for instance in restored)
        for image in (image for image in images if image.instance not in restored):
            if self._has(image, verify=True):
                self.result.present += 1
            else:
                self._note_damaged(study.uid, image)
        return bool(restored)

    def hide(self, study_uid: str, image: SavedImage) -> bool:
        """Put an image among the archive's hidden ones; False if it is damaged."""
        name = image.instance.name
        prefix = OWN if image.instance.own else FETCHED
        usual = f"{self.decisions().digest(study_uid).hex()}/{prefix}{name.file}"
        folder = self.archive.hidden.folder
        target = folder / (image.hidden or usual)
        if not target.resolve().is_relative_to(folder.resolve()):
            target = folder / usual
        if not target.exists():
            if not self.backup.has_intact(name):
                self._note_damaged(study_uid, image)
                return False
            unfinished = self.archive.folder / "arriving" / target.name
            remove_file(unfinished, missing_ok=True)
            with self.backup.open_image(name) as source:
                write_file(source, unfinished)
            make_durable(unfinished)
            make_folder(target.parent)
            replace_file(unfinished, target)
            sync_folder(target.parent)
        self.result.hidden += 1
        return True

    def _note_damaged(self, study_uid: str, image: SavedImage) -> None:
        self.backup.complete_record()  # raises if its whole disk is gone
        self.not_done.append(NotDone(study_uid, DAMAGED, item=image.instance.sop_uid))
        self.result.damaged_images += 1
        if self.result.damaged_studies[-1:] != [study_uid]:
            self.result.damaged_studies.append(study_uid)


def restore_retained(catalog: Catalog, restore: StudyRestore) -> None:
    """Add to a restored home the images that its archive had hidden or lost."""
    hidden = 0
    result = restore.result
    for uid in catalog.study_uids(only_retained=True):
        study = catalog.study(uid)
        for key, image in list(study.images.items()):
            if image.state is ImageState.HIDDEN:
                hidden += restore.hide(uid, image)
            if image.state in (ImageState.HIDDEN, ImageState.PRESENT):
                del study.images[key]
        restore.run(study)
    done = hidden + result.restored + result.present
    result.tally = Tally.of(catalog.count(only_retained=True), done, restore.not_done)


class Backups(Component):
    _context: NodeContext
    _services: FetchServices
    _exchange: NoteExchange
    _erased: ErasedCopies
    _audit: AuditLog

    async def restore(
        self,
        folder: Path,
        study_uid: str = "",
        show: Callable[[int, int], Awaitable[None]] | None = None,
    ) -> RestoredImages:
        """Restore one study, or else all that the archive has lost. It can be repeated.

        `show` gets the number of finished studies, and the total.

        Raises:
            LocalFault: the folder has no backup of this node, or none of this study.
            Damaged: the backup's lists are damaged.
            Unavailable: the archive is missing, or a disk is full or failing.
        """
        context = self._context
        backup = await trio.to_thread.run_sync(self._own_backup, folder)
        await context.executor.read(context.archive.check_folder)
        await self._exchange.catch_up()  # learn of erasures before images come back
        restore = StudyRestore(backup, context.archive, self._decisions, self._prepare)
        with ExitStack() as stack, _faults(folder):
            stack.enter_context(only_backup(context.home))
            catalog = await trio.to_thread.run_sync(self._open, stack, restore)
            uids: Collection[str] = [study_uid]
            expected = 0
            if not study_uid:
                uids = await trio.to_thread.run_sync(catalog.study_uids)
                expected = await trio.to_thread.run_sync(catalog.count)
            for done, uid in enumerate(uids, 1):
                study = await trio.to_thread.run_sync(catalog.study, uid)
                if study_uid and not study.images:
                    raise LocalFault(
                        "The backup in {folder} has no image of the study {uid}.",
                        "Try another backup, or `meshpacs fetch STUDY_UID`. Deleted studies stay "
                        "in a backup for 30 days.",
                    ).format(folder=folder, uid=uid)
                expected = expected or len(study.images)
                await self._restore_study(restore, study, named=bool(study_uid))
                if show is not None:
                    await show(done, len(uids))
            if not study_uid:
                await trio.Path(context.home.folder / REPLACED_FILE).unlink(missing_ok=True)
        result = restore.result
        result.tally = Tally.of(expected, result.restored + result.present, restore.not_done)
        log.info("images_restored", studies=result.studies, instances=result.restored)
        return result

    async def _restore_study(
        self, restore: StudyRestore, study: SavedStudy, *, named: bool
    ) -> None:
        digest = self._exchange.store.digest(study.uid)
        store = self._exchange.store
        erasures = store.table.notes.erasures(digest)
        hidden = restore.result.hidden
        if await self._context.executor.write(partial(restore.run, study, named=named)):
            self._audit.note(Event.CHANGED, study.uid, detail="restored from a backup")
            await self._context.events.restored.tell(study.uid)
        if restore.result.hidden != hidden:
            await store.name_study(study.uid)
        if store.table.notes.erasures(digest) != erasures:  # an erasure arrived meanwhile
            await self._erased.apply()

    def _decisions(self) -> Decisions:
        return Decisions(self._exchange.store.table.notes, self._context.stored_identity)

    def _own_backup(self, folder: Path) -> BackupFolder:
        label = BackupFolder(folder).label()
        if label is not None and label.node != self._context.node.hex():
            raise LocalFault(
                "{folder} has the backup of another node{name}.",
                "Name a backup of this node. Another one is restored into an empty --home.",
            ).format(folder=folder, name=label.name and f", {label.name}")
        return BackupFolder.open(folder, self._context.home)

    def _open(self, stack: ExitStack, restore: StudyRestore) -> Catalog:
        backup = restore.backup
        record = backup.complete_record()
        stack.enter_context(backup.working_in(self._context.home.backup_work))
        restore.result.made_us = record.made_us
        catalog = stack.enter_context(open_catalog(backup, record, self._context.stored_identity))
        if catalog.index is None or (record.retained and catalog.retained is None):
            raise Damaged(
                "The list of images in {folder} is damaged.",
                "Use another backup. If there is none, run `meshpacs backup FOLDER` into this "
                "folder, which lists its images again, and repeat the command.",
            ).format(folder=backup.folder)
        return catalog

    def _prepare(self, study: SavedStudy) -> None:
        """Apply the corrections that were made or withdrawn since the backup."""
        self._services.correct(study.uid, self._services.manifest_store.stored(study.uid))


def replaced_archive(context: NodeContext) -> Iterator[Problem]:
    """Report the loss of the archive's disk, unless replication names the lost studies."""
    marker = context.home.folder / REPLACED_FILE
    if not context.config.config.copies_least and marker.exists():
        yield Problem(
            Health.DEGRADED,
            "The archive was replaced by an empty one, and its studies were not restored.",
            "Run `meshpacs restore FOLDER --archive`. Without a backup, run `meshpacs fetch "
            "--own`, have the other studies sent again, and delete {marker}.",
        ).format(marker=marker)


@contextmanager
def _faults(folder: Path) -> Iterator[None]:
    try:
        yield
    except (OSError, sqlite3.Error) as error:
        raise disk_fault(error, Path(getattr(error, "filename", None) or folder)) from error
