"""Says which views each command prints with `--json`, and which keys the command itself adds."""

from msgspec import Struct

from meshpacs.archive.file_import.views import ImportSummary
from meshpacs.cli.commands.dicom.ae import FLAGS
from meshpacs.cli.commands.dicom.worklist import PATIENT_ATTRIBUTES, STEP_ATTRIBUTES
from meshpacs.common.fetch_results import FetchDone
from meshpacs.common.problems import Problem
from meshpacs.common.tally import Tally
from meshpacs.deidentification.pseudonym_table import PseudonymRow
from meshpacs.deidentification.views import ReviewView
from meshpacs.dicom.ae_activity import AeActivity, RefusedCaller
from meshpacs.dicom.scp.worklist_entries import Entry
from meshpacs.dicom.scp.worklist_warnings import Warnings
from meshpacs.features.attachments.attachments import AttachedView
from meshpacs.features.export.views import ArchiveExportView, ExportView
from meshpacs.features.forwarding.views import AddedRule, RuleView
from meshpacs.features.migration.views import MigrationView
from meshpacs.features.practice_software.hl7.departments import DecidedView
from meshpacs.features.practice_software.model.results import ResultView
from meshpacs.features.practice_software.waiting import DismissedView, RetriedView, WaitingView
from meshpacs.features.prefetch.views import KeptSearchView, PriorsView
from meshpacs.features.questions.views import QuestionList
from meshpacs.features.reports.views import DraftView, ReportView
from meshpacs.features.research.collections.views import CollectionView, CountView, OptOutView
from meshpacs.features.research.datasets import views as dataset_views
from meshpacs.features.research.teaching.case_search import FoundView
from meshpacs.features.research.teaching.publishing import OwnCase
from meshpacs.node.audit.views import AccessCheckView, AuditEntriesView
from meshpacs.node.corrections.views import (
    ConflictView,
    MoveView,
    PatientCorrectionView,
    UnlinkedView,
    VersionsView,
)
from meshpacs.node.delivery import SharedDestinationView
from meshpacs.node.disk_space.views import OldStudiesView
from meshpacs.node.erasure.views import (
    CopiesRemovalView,
    DeleteView,
    EraseView,
    ErasureView,
    ExpiredErasure,
    ExpiredList,
    HoldView,
    MemberStop,
)
from meshpacs.node.membership.views import (
    AwayView,
    DepartureView,
    FounderRequestView,
    FounderView,
    InviteView,
    MemberView,
)
from meshpacs.node.ownership.handovers import HandoverView
from meshpacs.node.patients.views import LinkView, MatchView, PatientLink, PriorView
from meshpacs.node.rejections.rejections import RejectionView
from meshpacs.node.replication.views import CopiesView, DiskExportView, DiskImportView, PopularView
from meshpacs.node.restrictions.views import ConsentView, RestrictionView
from meshpacs.node.study_state.views import StudyStateView
from meshpacs.node.worklist.performed_steps import PerformedView
from meshpacs.operation.backup.partial_restore import RestoredImages
from meshpacs.operation.health.clinic_views import ClinicsView
from meshpacs.operation.health.history_views import HistoryView, QueryPathView
from meshpacs.operation.health.views import (
    HealthView,
    OverlayView,
    PeerView,
    PingView,
    QueryTraceView,
    StatusView,
)
from meshpacs.operation.repair.own_studies import OwnStudiesView
from meshpacs.operation.s3.service import S3View
from meshpacs.query.query import MemberAnswer, Snippet
from meshpacs.query.shortfalls import Shortfall
from meshpacs.web.page.studies.study_filters import Filters


class Keys:
    """The keys of a JSON object."""

    def __init__(
        self, *parts: type[Struct] | str, note: str = "", **further: "Keys | str | None"
    ) -> None:
        """Describe an object.

        Args:
            parts: Views whose fields are keys, and texts of key names that need no explanation.
            note: Sentences about the whole object.
            further: Other keys, each with its explanation or its own keys. These replace a view's
                docstring, and None removes a view's field.
        """
        self.parts = parts
        self.note = note
        self.further = further


MEMBER = Keys(MemberView)
MEMBER_COUNTS = Keys(MemberView, "instances")
TALLY = Keys(Tally)
REVIEW = Keys(ReviewView)
KEPT_SEARCH = Keys(KeptSearchView, note="Present if `--keep` has kept the search.")
BACKUP_CONTENTS = "node name mesh_name made_us studies images bytes"
CERTIFICATE = "subject hosts until_us sha256"
TRUSTED = Keys("name", CERTIFICATE)
DICOM_STATUS = "Four hexadecimal digits."
TLS_VERSION = "The version of TLS, or null."
CREATED = "Only for `add`: false if `--if-missing` has found it."
USER = "name role second_factor signs_as"
STUDY_COPIES = Keys(
    MemberView, "instances", note="Each other holder, with its number of these instances."
)
UNHEARD_HOLDERS = Keys(MemberView, note="Members that did not answer, and may have copies.")

NODE = {
    "status": Keys(StatusView),
    "health": Keys(HealthView),
    "health --all": Keys(ClinicsView, note="With `--watch`, it prints a line every 15 seconds."),
    "config check": Keys("file values"),
    "config set": Keys("waits_for_restart restarted", changed="The keys that were changed."),
    "restart": Keys("restarted"),
    "down": Keys("stopped pid", uncopied="The number of studies that no other clinic has yet."),
    "service status": Keys(
        "installed at_boot pid", state="That of systemd: `active`, `inactive` or `failed`."
    ),
    "notify": Keys("sent"),
    "reindex": Keys(pending="The number of studies to index."),
    "backup": Keys(
        BACKUP_CONTENTS,
        "folder encrypted needs_paper copied_bytes unreadable_studies",
        "missing_studies",
        copied="The number of images that this run has copied.",
        missing_images="Images that the archive has lost, and the backup keeps.",
        recoverable_images="Deleted images that the backup still has.",
        kept_files=Keys(
            "name",
            state="`missing`, `damaged`, `offline` or `replaced`.",
            copy="The file's good copy, or null.",
        ),
        tally=TALLY,
    ),
    "restore": Keys(
        BACKUP_CONTENTS,
        "damaged_files damaged_images damaged_studies",
        home="Null with `--check`.",
        bucket="The S3 bucket, which the restored node only reads.",
        tally=TALLY,
    ),
    "restore --archive, restore --study": Keys(RestoredImages),
    "restore --decrypt": Keys("target files damaged_files"),
    "s3 status, s3 move": Keys(
        S3View, note="While the node is stopped, `s3 move` has only `wanted` and `running`."
    ),
    "user add, user change": Keys(USER, created=CREATED),
    "user list": Keys(users=Keys(USER, "created_us")),
    "user filter": Keys(filters=Keys(Filters, note="The saved filters, by name.")),
    "token add": Keys("name role", token="Only for a new token.", created=CREATED),
    "token list": Keys(tokens=Keys("name role created_us expires_us")),
    "user remove, token remove": Keys("name"),
    "viewer add": Keys("version"),
    "viewer remove": Keys(removed="Whether there was a viewer."),
    "audit who": Keys(AuditEntriesView),
    "audit check": Keys(AccessCheckView),
}

MEMBERS = {
    "init, join": Keys(
        "home node name mesh mesh_name issuer separate_practices",
        holders="The entries of `copies.members` that apply.",
        created="False if the home already had a node. With `--if-missing`, the keys below are "
        "then absent.",
        recovery_key="Only for `init`, without `--recovery-key-to`.",
        recovery_key_file="Only for `init` with `--recovery-key-to`.",
        members="Only for `join`: the number of members.",
        through=Keys(
            MemberView, note="Only for `join`: the member that admitted it, or sent the roster."
        ),
        new_members="Only for `join` in an existing home.",
    ),
    "invite": Keys(InviteView),
    "invite --withdraw": Keys("withdrawn"),
    "rekey": Keys("home"),
    "founder restore, founder add": Keys(FounderView),
    "founder list": Keys(founders=Keys(FounderView)),
    "founder request": Keys(FounderRequestView),
    "peers": Keys(
        peers=Keys(PeerView, note="[Verdicts](metrics.md#verdicts) explains each `verdict`."),
        troubles=Keys(Problem, note="Problems of the whole mesh, such as a split."),
    ),
    "peers --all": Keys(OverlayView, health="The document of `health --all`."),
    "peers --watch": Keys(
        HistoryView, peers="As in `peers`.", note="It prints a line every two seconds."
    ),
    "peers --address, revoke": MEMBER,
    "ping": Keys(PingView, note="A value that was not measured is null."),
    "away": Keys(AwayView),
    "retire": Keys(DepartureView),
    "handover": Keys(HandoverView, note="With `--list`, `handovers` is a list of these."),
    "trails": Keys(
        trails=Keys(
            QueryTraceView,
            note="The last 256 queries, oldest first. Each member in them has `node` and `name`.",
        )
    ),
    "trails --test": Keys(QueryPathView),
}

STUDIES = {
    "find": Keys(
        "level",
        complete="Whether all asked clinics have answered, nothing was cut, and no owner's list "
        "of readers may have hidden a match.",
        covered="Like `complete`, but also true if copies made up for all absent clinics.",
        shortfalls=Keys(Shortfall, note="Why matches may be missing, the most important first."),
        truncated="Whether a clinic has more rows than it has returned.",
        unresolved="The number of matches whose counts may be too low.",
        unsought_priors="Present if other clinics were not asked for the confirmed priors of a "
        "restricted patient.",
        strangers="The number of [other people](patient-data.md#whom-a-patient-id-means) who have "
        "the ID of your patient, if there are any.",
        shared_ids="Present if different people among the matches have a Patient ID of the search.",
        clinic_issuer="Present if a clinic's name was given as `IssuerOfPatientID`: its issuer.",
        unindexed="Present for `--scope local`, if studies are not yet indexed for this search.",
        kept=KEPT_SEARCH,
        matches=Keys(
            "attributes differing unresolved",
            holders=MEMBER,
            snippet=Keys(Snippet, note="Present for `--text`."),
        ),
        report=Keys(
            "query_id complete covered cancelled took_us",
            note="Null for `--scope local`. The last four keys are present only if owners "
            "[limit this clinic](go-live.md).",
            doubtful="Whether members may be `outside` only because one on the way has failed.",
            no_path="Whether no TTL would reach the members that are `outside`.",
            members=Keys(MemberAnswer, "name"),
            named_only=MEMBER,
            blocked_by=MEMBER,
            named="Whether the query has named its patient.",
            placeholder="Null, `name` or `birth_date`.",
        ),
    ),
    "fetch": Keys(
        FetchDone,
        note="If `--keep` does not find the study, `kept` is the only key.",
        names=None,
        from_members=MEMBER_COUNTS,
        unheard=MEMBER,
        covered="Whether all studies of the `unheard` members were searched at others.",
        kept=KEPT_SEARCH,
    ),
    "fetch --own": Keys(OwnStudiesView, partial="The UIDs of the incomplete fetches."),
    "kept": Keys(searches=Keys(KeptSearchView)),
    "import": Keys(
        ImportSummary,
        awaits_start="Present if the node is stopped, and other clinics miss the new instances "
        "until it starts.",
        troubled=Keys("name reason", taken="`refused` or `conflict`."),
        incomplete_media=Keys("name reason", note="Present if a DICOMDIR lists missing files."),
        without_studies=Keys(
            "patient_id file line",
            note="Patient IDs in imported decisions that have no study here.",
        ),
        decisions=Keys(Tally, note="The closing count of the rows of `decisions.csv`."),
    ),
    "attach": Keys(attached=Keys("name", AttachedView), refused=Keys("name what mend")),
    "report show": Keys(
        "unheard",
        warnings="By the `uid` of each report, the sentences to show with it.",
        has_late_images="Whether images have arrived after the reports.",
        has_replaced_images="Whether key images were replaced after the reports.",
        reports=Keys(ReportView),
    ),
    "report sign": Keys(note="The document is one of the `reports` of `report show`."),
    "report list": Keys(
        drafts=Keys(DraftView),
        undelivered=Keys(ReportView, note="Signed reports that the study's owner has not stored."),
    ),
    "report discard": Keys("discarded"),
    "question list": Keys(QuestionList),
    "question send, question show, question answer, question decline, question withdraw": Keys(
        note="The document is one of the `questions` of `question list`."
    ),
    "migrate": Keys(MigrationView, report="The path of the report, if one was written."),
    "migrate --release": Keys("released undecided"),
    "export": Keys(
        ExportView,
        "bytes exported_to",
        note="With `--deidentify`, `studies` has the new UIDs.",
        review=Keys(ReviewView, note="Present with `--deidentify`. With `--save` it is alone."),
    ),
    "export --all": Keys(
        ArchiveExportView,
        note="An export by search keys has the same document. See also "
        "[what an export leaves out](leave.md#what-an-export-leaves-out).",
    ),
    "share": Keys(
        "link id study_uid by created_us until_us code download opened_us",
        state="`open`, `expired`, `used`, `revoked`, `waiting` after a restore, or `guessed` "
        "after too many wrong codes.",
        series="Empty for all series.",
        uses="How often the link may be opened; 0 for no limit.",
        marks="Whether annotations can be stored.",
        local="Whether the link leads to this node's page, and not to a meeting place.",
    ),
    "share list, share revoke": Keys(shares="Each has the keys of `share`, without `link`."),
}

COPIES = {
    "copies": Keys(
        CopiesView,
        note="`at_risk` has the first 20 [studies at risk](replication.md#studies-at-risk), or all "
        "with `--all`.",
    ),
    "copies STUDY_UID": Keys(
        StudyStateView,
        note="[States of a copy](metrics.md#states-of-a-copy) explains each `state`.",
    ),
    "copies --popular": Keys(PopularView),
    "copies export": Keys(DiskExportView),
    "copies import": Keys(DiskImportView),
    "copies remove": Keys(CopiesRemovalView),
}

PATIENTS = {
    "patient link": Keys(LinkView),
    "patient links": Keys(links=Keys(PatientLink), rejected=Keys(PatientLink)),
    "patient unlink": Keys(UnlinkedView),
    "patient confirm, patient reject": Keys(MatchView),
    "patient priors": Keys(
        studies=Keys(PriorView),
        answered="The clinics that have answered.",
        missing="The other clinics.",
        uncovered="The missing clinics whose studies were not all searched elsewhere.",
        unsought="Why clinics got no query or no name: null, `no_consent` or `placeholder`.",
        shortfalls=Keys(Shortfall, note="Why priors may be missing, the most important first."),
    ),
    "schedule add, schedule change, schedule cancel": Keys(Entry),
    "schedule list": Keys(
        examinations=Keys(
            "study_uid has_entry attachments",
            note="Each also has the keys of `schedule add`.",
            state="`SCHEDULED`, `IN PROGRESS`, `COMPLETED` or `DISCONTINUED`.",
            warnings=Keys(Warnings),
            performed=Keys(PerformedView),
            priors=Keys(PriorsView),
            timeline=Keys(
                note="Null if `not_searched`.",
                studies=Keys(PriorView),
                missing="The clinics that have not answered.",
                withholding="The clinics that may withhold studies.",
            ),
        ),
        unusable="The files of the worklist that cannot be used.",
        not_searched="Why priors were not searched, or empty.",
    ),
    "correct": Keys(PatientCorrectionView),
    "correct --to-study": Keys(MoveView),
    "conflicts": Keys(
        conflicts=Keys(ConflictView, note="The images that wait for a decision."),
        studies=Keys(VersionsView),
    ),
    "conflicts --use": Keys("study_uid images"),
    "conflicts --remove": Keys("study_uid removed"),
    "rejections": Keys(rejections=Keys(RejectionView)),
    "restrict": Keys(RestrictionView, note="With `--list`, `patients` is a list of these."),
    "patient consent": Keys(
        ConsentView,
        note="With `--list`, `patients` is a list of what `consent` has here. With `--withdraw`, "
        "the document is that of `restrict`.",
    ),
    "hold": Keys(holds=Keys(HoldView)),
    "delete": Keys(DeleteView, names=None, copies=STUDY_COPIES, unheard=UNHEARD_HOLDERS),
    "delete --older-than, delete --until-free": Keys(OldStudiesView),
    "delete --cancel": Keys(cancelled="The number of waiting studies that now stay."),
    "erase": Keys(
        EraseView, names=None, copies=STUDY_COPIES, unheard=UNHEARD_HOLDERS, unsupporting=MEMBER
    ),
    "erase --list": Keys(
        erasures=Keys(ErasureView), note="`--stop`, `--approve` and `--keep` have the same keys."
    ),
    "erase --stop-all, erase --allow": Keys(MemberStop),
    "expired": Keys(ExpiredList),
    "expired --erase": Keys(ExpiredErasure, unchecked="As in `expired`.", unheard="Likewise."),
}

RESEARCH = {
    "deidentify": Keys(
        "written_to written",
        unchanged="The number of copies from an earlier run.",
        left_out=Keys("path why"),
        review_in="The folder of the review.",
        review=REVIEW,
        remarks=Keys(
            "pseudonym remarks",
            note="The [remarks on pseudonyms](research-formats.md#table-of-pseudonyms).",
        ),
        set_aside="The names under which edited tables were kept.",
        is_new_key="Whether this run has created the key.",
    ),
    "count": Keys(clinics=Keys(CountView)),
    "collection list": Keys(collections=Keys(CollectionView)),
    "collection new, collection show, collection accept, collection release, collection decline": (
        Keys(note="The document is one of the `collections` of `collection list`.")
    ),
    "collection review": Keys(note="The document is the `review` of `export`."),
    "collection pseudonyms": Keys("written_to", patients=Keys(PseudonymRow)),
    "collection end": Keys(not_told="The clinics that have not heard of the end yet."),
    "collection export": Keys(
        dataset_views.ExportView, "exported_to", silent="The clinics that have not answered."
    ),
    "collection verify": Keys(
        dataset_views.VerificationView,
        is_known="Whether a running node has the collection.",
        silent="The clinics that have not answered.",
        withdrawn="The studies of the data set that were withdrawn since.",
        has_ended="Whether the project's last day has passed.",
        is_valid="Whether nothing was found.",
    ),
    "label": Keys("changed", labels="The keys and values of each series, by its UID."),
    "patient opt-out": Keys(patients=Keys(OptOutView)),
    "case publish": Keys(OwnCase, note="With `--save`, the document is the `review` of `export`."),
    "case list": Keys(cases="Each has the keys of `case publish`."),
    "case find": Keys(FoundView),
    "case withdraw": Keys(withdrawn="The UID of the study."),
}

OTHER_SYSTEMS = {
    "dicom check, dicom echo": Keys(
        "title host port",
        note="For a shared AE, `node` and `name` take the place of `host`, `port` and `tls`.",
        tls=TLS_VERSION,
        took_us="For `echo`, a list.",
    ),
    "dicom find": Keys(
        "title comment rows", status=DICOM_STATUS, cut="Whether there are more than `--limit` rows."
    ),
    "dicom store": Keys(
        "title not_sent reasons unreadable skipped",
        statuses="The number of instances with each status.",
        troubled=Keys("name why"),
    ),
    "dicom send": Keys(
        "title sent",
        failed="The number of instances that were not sent.",
        reasons="The number of those for each reason.",
    ),
    "dicom move": Keys(
        "title to comment completed failed warning failed_uids",
        note="The counts are those of the other archive, in the last association.",
        status=DICOM_STATUS,
    ),
    "dicom get": Keys(
        "received troubled",
        note="It also has the keys of `dicom move` except `to`, and without `--out` the counts of "
        "`import`.",
        refused="The reason for each refused UID.",
        exported_to="Present with `--out`.",
        exported="Present with `--out`: the number of files.",
    ),
    "dicom commit": Keys(
        "title transaction_uid committed",
        reported="False if no report has come in time.",
        failed=Keys("sop_uid reason"),
    ),
    "dicom worklist": Keys(
        "folder",
        steps=Keys(*STEP_ATTRIBUTES, *PATIENT_ATTRIBUTES, "file"),
        unusable=Keys("file what"),
    ),
    "dicom ae add, dicom ae list, dicom ae move, dicom ae remove": Keys(
        "file",
        ae=Keys(
            "title host services tls prefer",
            *FLAGS,
            AeActivity,
            note="Only `list` has the keys about an AE's contacts with the node.",
            port="0 if it has none.",
        ),
        shared=Keys(SharedDestinationView, note="Only for `list`: AEs that other clinics share."),
        refused_callers=Keys(RefusedCaller, note="Only for `list`: the newest first."),
    ),
    "dicom tls init, dicom tls list, dicom tls page-authority": Keys(
        "authority_file page_authority_file",
        own=Keys(CERTIFICATE),
        authority=Keys(CERTIFICATE, note="Null if there is none."),
        page_authority=Keys(CERTIFICATE, note="Null if there is none."),
        trusted=TRUSTED,
    ),
    "dicom tls trust, dicom tls remove": Keys(trusted=TRUSTED),
    "dicom tls issue": Keys("name key certificate", CERTIFICATE),
    "forward list": Keys(rules=Keys(RuleView)),
    "forward add": Keys(AddedRule),
    "forward retry, forward dismiss": Keys(studies="The number of studies."),
    "forward remove": Keys(unsent="The number of studies that were not sent."),
    "practice list": Keys(WaitingView),
    "practice confirm": Keys(note="The document is one of the `proposals` of `practice list`."),
    "practice department": Keys(DecidedView),
    "practice retry": Keys(RetriedView),
    "practice dismiss": Keys(DismissedView),
    "practice results": Keys(
        results=Keys(ResultView), note="With `--send` or `--dismiss`, the only key is `decided`."
    ),
}

DOCUMENTS = {
    "Node": NODE,
    "Members": MEMBERS,
    "Studies": STUDIES,
    "Copies between clinics": COPIES,
    "Patients, corrections and erasure": PATIENTS,
    "Research and teaching": RESEARCH,
    "Other DICOM systems": OTHER_SYSTEMS,
}
"""For each group of the page, the documents by the commands that print them."""
