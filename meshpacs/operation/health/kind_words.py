"""The words and remedies for the kinds of problems that other clinics report."""

from typing import NamedTuple

from meshpacs.common.phrases import phrase
from meshpacs.common.problem_kinds import ProblemKind


class KindWords(NamedTuple):
    """A kind's label in tables, its sentence, and the remedy to apply at the reporting clinic."""

    label: str
    what: str
    remedy: str


def kind_name(code: int) -> str:
    """A kind's name in JSON and metrics."""
    return ProblemKind(code).name.lower() if code in WORDS else f"code_{code}"


def kind_words(code: int) -> KindWords:
    """The words for a code, even for one of a newer release."""
    return WORDS.get(code) or KindWords(
        phrase("code {which}", which=code),
        phrase("A problem has the code {which}, which only a newer release knows.", which=code),
        WORDS[ProblemKind.OTHER].remedy,
    )


WORDS: dict[int, KindWords] = {
    ProblemKind.OTHER: KindWords(
        phrase("other"),
        phrase("A problem needs attention."),
        phrase("`meshpacs health` names it, with its remedy."),
    ),
    ProblemKind.BACKUP_FAILED: KindWords(
        phrase("backup failed"),
        phrase("The scheduled backup has failed."),
        phrase(
            "Check that the backup disk is connected and has space, then run `meshpacs backup "
            "FOLDER`."
        ),
    ),
    ProblemKind.BACKUP: KindWords(
        phrase("backup"),
        phrase("The backup is too old or not encrypted, or its key is not on paper."),
        phrase(
            "`meshpacs health` says which. Run `meshpacs backup FOLDER` or `meshpacs backup-key`."
        ),
    ),
    ProblemKind.NO_BACKUP: KindWords(
        phrase("no backup"),
        phrase("Studies have neither a copy nor a backup."),
        phrase("Schedule a backup on another disk: `meshpacs config set backup.folder=FOLDER`."),
    ),
    ProblemKind.DISK_FILLING: KindWords(
        phrase("disk filling"),
        phrase("The disk will soon be full."),
        phrase("`meshpacs health` there says what fills it, and how to make room."),
    ),
    ProblemKind.DISK_FULL: KindWords(
        phrase("disk full"),
        phrase("The disk is full, so images are refused."),
        phrase("`meshpacs health` there says what fills it, and how to make room."),
    ),
    ProblemKind.DISK: KindWords(
        phrase("disk fault"),
        phrase("The disk is missing, slow or failing."),
        phrase("Check the disk or network share of the archive, and the system's log."),
    ),
    ProblemKind.LOST_STUDY: KindWords(
        phrase("lost images"),
        phrase("Studies or images are missing from the archive, and may be lost."),
        phrase(
            "`meshpacs health` names them. Fetch them, restore them from a backup, or send them "
            "again."
        ),
    ),
    ProblemKind.DAMAGED_IMAGE: KindWords(
        phrase("damaged images"),
        phrase("Damaged or unreadable images were found."),
        phrase(
            "Check the disk, and replace it if it is failing. `meshpacs health` has the details."
        ),
    ),
    ProblemKind.COPIES: KindWords(
        phrase("too few copies"),
        phrase("Studies have too few copies."),
        phrase("`meshpacs copies` shows which clinics take copies, and whether they have space."),
    ),
    ProblemKind.WORKER: KindWords(
        phrase("worker"),
        phrase("A background worker keeps failing."),
        phrase("`meshpacs health` names the cause. Fix it, or restart the node."),
    ),
    ProblemKind.CHECKS: KindWords(
        phrase("health check"),
        phrase("A health check fails or does not finish, so problems may be missing."),
        phrase("Check the disk and the node's log, and restart the node."),
    ),
    ProblemKind.RESULTS: KindWords(
        phrase("results waiting"),
        phrase("Results do not reach the practice software."),
        phrase(
            "Check that the practice software takes results. `meshpacs health` says why they wait."
        ),
    ),
    ProblemKind.FORWARDING: KindWords(
        phrase("forwarding"),
        phrase("Studies do not reach the destination of a forwarding rule."),
        phrase("`meshpacs forward list` says why they wait."),
    ),
    ProblemKind.ORDERS: KindWords(
        phrase("orders"),
        phrase("Messages of the practice software are refused or cannot be read."),
        phrase("Check its HL7 or GDT connection. `meshpacs health` has the details."),
    ),
    ProblemKind.MODALITY: KindWords(
        phrase("modality refused"),
        phrase("A listed modality or workstation keeps being refused."),
        phrase("`meshpacs health` names it, with its remedy."),
    ),
    ProblemKind.WORKLIST: KindWords(
        phrase("worklist"),
        phrase("Modalities do not get the whole worklist."),
        phrase("`meshpacs dicom worklist` says why."),
    ),
    ProblemKind.COMMITMENT: KindWords(
        phrase("commitment"),
        phrase("Reports of storage commitment do not reach a modality."),
        phrase(
            "`meshpacs status` names it. Check that it is on, and listed with the right address."
        ),
    ),
    ProblemKind.CLOCK: KindWords(
        phrase("clock"),
        phrase("The clock differs from those of the other clinics."),
        phrase("Synchronize the host's clock with NTP."),
    ),
    ProblemKind.RELAY: KindWords(
        phrase("relay limit"),
        phrase("The node has reached a limit as a relay."),
        phrase("`meshpacs health` names the setting to raise."),
    ),
    ProblemKind.CONNECTION: KindWords(
        phrase("connection"),
        phrase("The connection to the other clinics is faulty."),
        phrase(
            "Check the router and the firewall. `meshpacs ping CLINIC` names the step that fails."
        ),
    ),
    ProblemKind.CERTIFICATE: KindWords(
        phrase("certificate"),
        phrase("A TLS certificate expires soon, has expired or cannot be used."),
        phrase("`meshpacs health` names it. Renew or replace it."),
    ),
    ProblemKind.CONFIG: KindWords(
        phrase("settings"),
        phrase("A setting is wrong, or was not applied."),
        phrase("`meshpacs health` names the setting. Correct it."),
    ),
    ProblemKind.S3: KindWords(
        phrase("S3 bucket"),
        phrase("The S3 bucket does not work as it should."),
        phrase(
            "Check the store, its credentials and the bucket's key. `meshpacs health` has the "
            "details."
        ),
    ),
    ProblemKind.ALERTS: KindWords(
        phrase("alerts"),
        phrase("Alerts are not delivered."),
        phrase("Check the mail server or webhook, and test it with `meshpacs notify`."),
    ),
    ProblemKind.SYSLOG: KindWords(
        phrase("syslog"),
        phrase("The audit log does not reach the syslog server."),
        phrase("Check that server, and the setting access.syslog."),
    ),
    ProblemKind.RESTORE: KindWords(
        phrase("restore"),
        phrase("The node was restored or set back. It may lack data, or share no study yet."),
        phrase("`meshpacs health` lists the remaining steps."),
    ),
    ProblemKind.ACCESS: KindWords(
        phrase("unusual access"),
        phrase("An unusual access to studies needs a review."),
        phrase("`meshpacs health` names it. Review it in the audit log."),
    ),
    ProblemKind.DECISIONS: KindWords(
        phrase("open decision"),
        phrase("An erasure, rejection or other decision about studies is not complete."),
        phrase("`meshpacs health` lists the remaining steps."),
    ),
    ProblemKind.MIGRATION: KindWords(
        phrase("migration"),
        phrase("The migration from the old archive needs attention."),
        phrase("`meshpacs health` lists the remaining steps."),
    ),
    ProblemKind.REPORTS: KindWords(
        phrase("reports"),
        phrase("A signed report has not reached the owner of its study."),
        phrase("`meshpacs health` names it, with its remedy."),
    ),
    ProblemKind.COLLECTION: KindWords(
        phrase("collection"),
        phrase("A research collection needs attention."),
        phrase("`meshpacs health` lists the remaining steps."),
    ),
    ProblemKind.MEMBER: KindWords(
        phrase("absent or faulty"),
        phrase("Other clinics cannot reach it, or find it faulty."),
        phrase(
            "`meshpacs peers` has the verdict, and `meshpacs ping CLINIC` tests the connection."
        ),
    ),
    ProblemKind.HOLDER: KindWords(
        phrase("unreliable copies"),
        phrase("It does not keep or remove its copies as it should."),
        phrase("`meshpacs health` lists the remaining steps."),
    ),
    ProblemKind.SPLIT: KindWords(
        phrase("split mesh"),
        phrase("The mesh is split."),
        phrase("`meshpacs peers --all` shows the groups. Check the firewalls between them."),
    ),
    ProblemKind.ROSTER: KindWords(
        phrase("roster"),
        phrase("Members have the same name, or a founder's key is used in two places."),
        phrase("`meshpacs health` lists the remaining steps."),
    ),
    ProblemKind.HANDOVER: KindWords(
        phrase("handover"),
        phrase("A former member's studies are being handed over."),
        phrase("`meshpacs health` lists the remaining steps."),
    ),
    ProblemKind.RUNS_TWICE: KindWords(
        phrase("runs twice"),
        phrase("Two copies of the home are running."),
        phrase("Stop one of the two. `meshpacs health` says how to keep its images."),
    ),
}
