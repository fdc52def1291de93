"""The one list of the canary's exceptions, each with its reason.

A line has patterns for: the patient's fate, the clinic, the mark that is found, and the place.
"""

MAY_STAY = {
    "Hidden images stay for a week after an erasure, and for as long as a restriction lasts.": (
        "erased * file archive/hidden",
        "erasedelsewhere South * file archive/hidden",
        "merged * file archive/hidden",
        "restricted * file archive/hidden",
    ),
    "Another clinic's erasure hides texts for a week, as a thief may have signed it.": (
        "erased* South text file reports.sqlite",
        "erased* South text file questions.sqlite",
        "merged South text file reports.sqlite",
        "merged South text file questions.sqlite",
    ),
    "A study's correction is deleted with its hidden images, since the erasure can be stopped.": (
        "merged * name file archive/index.sqlite",
        "merged * id file archive/index.sqlite",
    ),
    "The link of an erased patient keeps the IDs without the names, as restrictions need them.": (
        "merged North id file patients.json",
        "merged North id GET /v1/patients/links",
    ),
    "The access log is the legal record of who has seen whom. It has Patient IDs, and no names.": (
        "* id file access/",
        "* id GET /v1/access",
        "* id GET /settings/audit*",
    ),
    "A restriction or a block can end, so a user's own draft and measurements are kept.": (
        "restricted South text file reports.sqlite",
        "restricted South text GET /v1/reports/open",
        "restricted South text GET /images/{study}/reports",
        "restricted South text GET /images/{study}/measurements",
        "blocked North text file reports.sqlite",
        "blocked North text GET /v1/reports/open",
        "blocked North text GET /images/{study}/reports",
        "blocked North text GET /images/{study}/measurements",
    ),
    "A kept search has only what the clinic's own user has typed, and expires.": (
        "restricted South name file kept-searches.json",
        "restricted South name GET /v1/kept",
        "blocked North name file kept-searches.json",
        "blocked North name GET /v1/kept",
    ),
    "A blocked clinic's cache keeps what it had fetched. Nothing shows it.": (
        "blocked North * file archive/*",
    ),
    "Reports and questions are about the images, so they stay with a corrected study.": (
        "corrected * text *",
    ),
    "Stored files never change.": ("corrected * file archive/*",),
    "The list of corrections shows what each has replaced, so that staff can take it back.": (
        "corrected * GET /conflicts",
        "corrected * GET /v1/conflicts",
    ),
    "A correction takes a study away from a patient. Her order is still hers, without the study.": (
        "corrected North * file scheduled/",
        "corrected North * file practice.sqlite",
        "corrected North * file work-items.sqlite",
        "corrected North id file results.sqlite",
        "corrected North * worklist",
        "corrected North * GET /dicomweb/workitems*",
        "corrected North * GET */scheduled*",
        "corrected North * GET */practice",
        "corrected North * GET /todo",
    ),
    "A withdrawal names the patient whose chart may have got the result.": (
        "corrected North * withdrawal",
        "corrected North * GET /v1/practice/results",
    ),
    "A performed step and an export's review record what was done. A correction changes neither.": (
        "corrected North * file performed-steps.sqlite",
        "corrected North id file reviews/",
    ),
}

MAY_STAY_AFTER_SNAPSHOT = {
    "An own erasure that a member returns hides texts for a week, as a thief may have signed it.": (
        "erased* North * file reports.sqlite",
        "erased* North * file questions.sqlite",
        "merged North * file reports.sqlite",
        "merged North * file questions.sqlite",
    ),
}

NOT_PLANTED = {
    "It only leads to the viewer, and needs a request that has not been answered yet.": (
        "GET /display/{name}",
        "GET /gdt/show",
    ),
    "It shows no patient.": (
        "GET /help/*",
        "GET /mesh/revoke",
        "GET /settings/authority.pem",
        "GET /viewer*",
    ),
    "It needs a migration, whose list stays as the record of what the old archive had.": (
        "GET /settings/migration/report",
    ),
    "It needs two versions of an image, and has only pixels.": ("GET /conflicts/{study}/{root}",),
    "It needs a retention period, which would forbid the erasure.": ("GET /v1/expired",),
    "It has no column for a patient.": (
        "table channels of results.sqlite",
        "table doubts of results.sqlite",
        "table position of results.sqlite",
        "table results of results.sqlite",
        "table ended of performed-steps.sqlite",
        "table departments of practice.sqlite",
        "table ended of practice.sqlite",
        "table handled of practice.sqlite",
        "table reports of practice.sqlite",
        "table updates of practice.sqlite",
        "table subscriptions of work-items.sqlite",
    ),
}
"""Places that never have a planted patient, so that the canary proves nothing about them."""
