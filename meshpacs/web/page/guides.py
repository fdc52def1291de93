"""Says which guide "Help" opens for each view."""

from meshpacs.common.manual import INDEX

GUIDES = {
    "/attach": "viewer#attach-a-pdf-or-photo",
    "/cases": "teaching",
    "/collections": "datasets",
    "/conflicts": "patient-data#duplicate-instances",
    "/display": "web-page",
    "/export": "viewer#export-for-the-patient",
    "/export/review": "deidentification",
    "/images": "viewer",
    "/machines": "connect-modalities",
    "/mesh": "monitoring#the-mesh-and-its-history",
    "/mesh/invite": "connect-clinics",
    "/mesh/revoke": "connect-clinics#a-clinic-leaves-or-joins-again",
    "/password": "administration",
    "/patients": "patient-data",
    "/practice": "practice-software",
    "/privacy": "restrictions",
    "/privacy/erasures": "erasure",
    "/privacy/study": "erasure",
    "/publish": "teaching",
    "/questions": "questions",
    "/requests": "research#at-a-clinic",
    "/reviews": "deidentification",
    "/scheduled": "web-page#schedule-examinations",
    "/settings": "administration",
    "/settings/audit": "patients-and-privacy#audit-log",
    "/settings/backup": "backup-and-restore",
    "/settings/disk": "disks#make-room",
    "/settings/gdt": "gdt",
    "/settings/mail": "monitoring#alerts-by-mail-or-webhook",
    "/settings/migration": "migration",
    "/settings/network": "administration#network-access-and-https-certificate",
    "/settings/practice": "practice-software",
    "/settings/privacy": "patients-and-privacy",
    "/settings/readers": "go-live",
    "/settings/replication": "replication",
    "/settings/viewer": "install#ohif-viewer",
    "/share": "share-studies",
    "/sign-in": "web-page",
    "/studies": "web-page",
    "/todo": "web-page#settle-what-waits",
    "/upload": "viewer#upload-images",
}
"""A page of the manual, with or without a section, by the beginning of a view's path."""


def guide_for(path: str) -> str:
    """The guide with the longest matching path, or the manual's index if there is none."""
    matches = [prefix for prefix in GUIDES if path.startswith(prefix)]
    return GUIDES[max(matches, key=len)] if matches else INDEX
