"""Says which guide "Help" opens for each view."""

from meshpacs.common.manual import INDEX

GUIDES = {
    "/attach": "viewer",
    "/cases": "teaching",
    "/collections": "datasets",
    "/conflicts": "patient-data",
    "/display": "web-page",
    "/export": "viewer",
    "/export/review": "deidentification",
    "/images": "viewer",
    "/machines": "connect-modalities",
    "/mesh": "monitoring",
    "/mesh/invite": "connect-clinics",
    "/mesh/revoke": "connect-clinics",
    "/password": "administration",
    "/patients": "patient-data",
    "/practice": "practice-software",
    "/privacy": "restrictions",
    "/privacy/erasures": "erasure",
    "/privacy/study": "erasure",
    "/publish": "teaching",
    "/questions": "questions",
    "/requests": "research",
    "/reviews": "deidentification",
    "/scheduled": "web-page",
    "/settings": "administration",
    "/settings/backup": "backup-and-restore",
    "/settings/gdt": "gdt",
    "/settings/mail": "monitoring",
    "/settings/migration": "migration",
    "/settings/practice": "practice-software",
    "/settings/privacy": "patients-and-privacy",
    "/settings/readers": "go-live",
    "/settings/replication": "replication",
    "/settings/viewer": "install",
    "/share": "share-studies",
    "/sign-in": "web-page",
    "/studies": "web-page",
    "/todo": "web-page",
    "/upload": "viewer",
}
"""A page of the manual, with or without a section, by the beginning of a view's path."""


def guide_for(path: str) -> str:
    """The guide with the longest matching path, or the manual's index if there is none."""
    matches = [each for each in GUIDES if path.startswith(each)]
    return GUIDES[max(matches, key=len)] if matches else INDEX
