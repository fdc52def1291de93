"""Health checks of this clinic's Issuer of Patient ID, and of its studies' patients."""

from collections.abc import Iterator

from meshpacs.common.phrases import phrase
from meshpacs.common.problems import Health, Problem, ProminentNote
from meshpacs.common.quoting import quote
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.default_issuer import default_issuer, is_default_issuer
from meshpacs.query.mixed_studies import Decisions

SHOWN = 5
"""The most studies that a problem names."""


def two_patients(context: NodeContext, decisions: Decisions) -> Iterator[Problem]:
    """Report the studies with images of two patients. For a worker thread.

    It is only a note: an update must not change the exit code of `health`.
    """
    if studies := context.archive.split_studies.with_two_patients(decisions):
        more = phrase(" and {n} more", n=len(studies) - SHOWN) if studies[SHOWN:] else ""
        yield ProminentNote(
            Health.FINE,
            "These studies have images of two patients: {studies}{more}.",
            "No report on them can be signed. Staff correct them under To do on the page, or use "
            "`meshpacs correct STUDY_UID --series UID`.",
        ).format(studies=", ".join(studies[:SHOWN]), more=more)


def missing_issuer(context: NodeContext) -> Iterator[Problem]:
    """Ask for an issuer in a home that a release before 0.3.0 has made.

    It is only a note: an update must not change the exit code of `status`.
    """
    config = context.config.config
    if not config.issuer:
        issuer = default_issuer(config.name, context.node)
        yield Problem(
            Health.FINE,
            "This clinic has no Issuer of Patient ID, so staff cannot confirm priors.",
            "Set one with `meshpacs config set dicom.issuer={issuer} --restart`.",
        ).format(issuer=quote(issuer))


def shared_issuer(context: NodeContext) -> Iterator[Problem]:
    """Report members that use this clinic's Issuer of Patient ID, as the sites of one clinic do."""
    issuers = context.roster.issuers
    names = context.names()
    own = issuers.get(context.node)
    others = [
        names[node]
        for node in context.roster.members()
        if own and node != context.node and issuers.get(node) == own
    ]
    if others:
        yield Problem(
            Health.FINE,
            "{others} and this clinic use one Issuer of Patient ID, {own}: patients with the same "
            "ID are shown as one if name or birth date agree.",
            "If you do not share your Patient IDs, set another `dicom.issuer`.",
        ).format(others=", ".join(others), own=own)


def former_issuer(context: NodeContext) -> Iterator[Problem]:
    """Report that a clinic has rejoined with a new default issuer for the same Patient IDs."""
    if context.is_dedicated_relay:
        return
    config = context.config.config
    roster = context.roster
    former = [
        roster.issuers[node]
        for node, name in context.chosen_names().items()
        if name == config.name and node not in roster.members() and roster.issuers.get(node)
    ]
    if former and config.issuer not in former and is_default_issuer(config.issuer, context.node):
        yield Problem(
            Health.FINE,
            "A former member with this name had the Issuer of Patient ID {former}. Its studies are "
            "only possible priors of this clinic's patients.",
            "If that was this clinic: `meshpacs config set dicom.issuer={quoted} --restart`.",
        ).format(former=former[0], quoted=quote(former[0]))
