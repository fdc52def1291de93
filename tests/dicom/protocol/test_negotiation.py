"""Negotiation of associations by acceptor and requestor (PS3.7 annex D, PS3.4 C.5)."""

import pytest

from meshpacs.common.limits import MAX_PDU_BYTES, MAX_PRESENTATION_CONTEXTS
from meshpacs.common.structs import replace
from meshpacs.dataset.uids import (
    EXPLICIT_LITTLE,
    IMPLICIT_LITTLE,
    STUDY_ROOT_FIND,
    UNCOMPRESSED_SYNTAXES,
    VERIFICATION,
)
from meshpacs.dicom.protocol.negotiation import (
    Capability,
    Context,
    negotiate,
    preferred_for_sending,
    propose,
    read_acceptance,
    read_rules,
    write_rules,
)
from meshpacs.dicom.protocol.pdu import (
    AssociateAccept,
    AssociateRequest,
    ContextResult,
    ExtendedNegotiation,
    ProposedContext,
    RoleSelection,
    UserInformation,
)
from meshpacs.query.query import Rules

CT = "1.2.840.10008.5.1.4.1.1.2"
JPEG = "1.2.840.10008.1.2.4.50"
OFFERS = {
    VERIFICATION: Capability((IMPLICIT_LITTLE,)),
    STUDY_ROOT_FIND: Capability((EXPLICIT_LITTLE, IMPLICIT_LITTLE)),
    CT: Capability(None, scu=True),
}


def request(*contexts: ProposedContext, **user: object) -> AssociateRequest:
    return AssociateRequest("B", "A", contexts, replace(UserInformation(16384, "1.2"), **user))  # type: ignore[arg-type]


def test_each_presentation_context_gets_its_own_result() -> None:
    answer, agreement = negotiate(
        request(
            ProposedContext(1, VERIFICATION, (JPEG, IMPLICIT_LITTLE)),
            ProposedContext(3, "1.2.3.4", (IMPLICIT_LITTLE,)),
            ProposedContext(5, STUDY_ROOT_FIND, (JPEG,)),
            ProposedContext(7, STUDY_ROOT_FIND, (IMPLICIT_LITTLE, EXPLICIT_LITTLE)),
            ProposedContext(9, CT, (JPEG, IMPLICIT_LITTLE)),
        ),
        OFFERS.get,
        lambda _: False,
    )
    assert [(c.id, c.result, c.transfer_syntax) for c in answer.contexts] == [
        (1, 0, IMPLICIT_LITTLE),
        (3, 3, IMPLICIT_LITTLE),
        (5, 4, JPEG),
        (7, 0, EXPLICIT_LITTLE),  # ours first
        (9, 0, JPEG),  # theirs first
    ]
    assert sorted(agreement.contexts) == [1, 7, 9]
    assert agreement.contexts[9] == Context(9, CT, JPEG)
    assert agreement.of(STUDY_ROOT_FIND) == (agreement.contexts[7],)
    assert answer.user.max_length == MAX_PDU_BYTES
    assert agreement.max_length == 16384


@pytest.mark.parametrize(
    ("role", "proposed", "taken"),
    [
        (
            RoleSelection(CT, scu=False, scp=True),
            (JPEG, IMPLICIT_LITTLE, EXPLICIT_LITTLE),
            EXPLICIT_LITTLE,
        ),
        (RoleSelection(CT, scu=False, scp=True), (JPEG, IMPLICIT_LITTLE), IMPLICIT_LITTLE),
        (RoleSelection(CT, scu=False, scp=True), (JPEG, "1.2.840.10008.1.2.4.70"), JPEG),
        (RoleSelection(CT, scu=True, scp=False), (JPEG, EXPLICIT_LITTLE), JPEG),
        (None, (JPEG, EXPLICIT_LITTLE), JPEG),
    ],
)
def test_an_acceptor_that_sends_prefers_a_syntax_it_can_convert_everything_to(
    role: RoleSelection | None, proposed: tuple[str, ...], taken: str
) -> None:
    _, agreement = negotiate(
        request(ProposedContext(1, CT, proposed), roles=(role,) if role else ()),
        {CT: Capability(None, scu=True, sends=(EXPLICIT_LITTLE, IMPLICIT_LITTLE))}.get,
        lambda _: False,
    )
    assert agreement.contexts[1].transfer_syntax == taken


def test_items_that_were_not_proposed_are_not_answered() -> None:
    answer, _ = negotiate(request(ProposedContext(1, CT, (JPEG,))), OFFERS.get, lambda _: True)
    user = answer.user
    assert user.async_operations is None
    assert user.roles == ()
    assert user.extended == ()


def test_the_asynchronous_operations_window_is_one_in_each_direction() -> None:
    answer, _ = negotiate(
        request(ProposedContext(1, CT, (JPEG,)), async_operations=(0, 8)),
        OFFERS.get,
        lambda _: True,
    )
    assert answer.user.async_operations == (1, 1)


@pytest.mark.parametrize(
    ("sop_class", "scu", "scp", "granted"),
    [
        (CT, True, True, (True, True)),
        (CT, False, True, (False, True)),
        (CT, True, False, (True, False)),
        (VERIFICATION, True, True, (True, False)),
    ],
)
def test_a_role_is_accepted_if_it_is_proposed_and_supported(
    sop_class: str, scu: bool, scp: bool, granted: tuple[bool, bool]
) -> None:
    answer, agreement = negotiate(
        request(
            ProposedContext(1, sop_class, (IMPLICIT_LITTLE,)),
            roles=(RoleSelection(sop_class, scu, scp), RoleSelection("1.9", True, True)),
        ),
        OFFERS.get,
        lambda _: True,
    )
    assert answer.user.roles == (RoleSelection(sop_class, *granted),)
    assert (agreement.contexts[1].scu, agreement.contexts[1].scp) == granted


def test_unsupported_options_of_the_extended_negotiation_are_answered_with_0() -> None:
    answer, agreement = negotiate(
        request(
            ProposedContext(1, STUDY_ROOT_FIND, (IMPLICIT_LITTLE,)),
            extended=(
                ExtendedNegotiation(STUDY_ROOT_FIND, b"\1" * 9),
                ExtendedNegotiation(CT, b"\1"),
            ),
        ),
        OFFERS.get,
        lambda sop_class: sop_class == STUDY_ROOT_FIND,
    )
    assert answer.user.extended == (
        ExtendedNegotiation(STUDY_ROOT_FIND, bytes((1, 1, 1, 0, 0, 1, 1, 0, 0))),
    )
    assert agreement.rules == {STUDY_ROOT_FIND: Rules(True, True, True, True)}


def test_private_transfer_syntaxes_are_not_accepted() -> None:
    private = "1.2.840.113619.5.2"
    answer, agreement = negotiate(
        request(
            ProposedContext(1, CT, (private, IMPLICIT_LITTLE)),
            ProposedContext(3, CT, (private,)),
        ),
        OFFERS.get,
        lambda _: False,
    )
    assert [(c.id, c.result) for c in answer.contexts] == [(1, 0), (3, 4)]
    assert agreement.contexts[1].transfer_syntax == IMPLICIT_LITTLE


@pytest.mark.parametrize(
    ("role", "granted"),
    [
        (None, None),
        (RoleSelection(CT, scu=True, scp=False), None),
        (RoleSelection(CT, scu=True, scp=True), Context(1, CT, JPEG, scu=False, scp=True)),
    ],
)
def test_a_context_is_refused_if_no_proposed_role_is_supported(
    role: RoleSelection | None, granted: Context | None
) -> None:
    answer, agreement = negotiate(
        request(ProposedContext(1, CT, (JPEG,)), roles=(role,) if role else ()),
        {CT: Capability(None, scu=True, scp=False)}.get,
        lambda _: False,
    )
    assert [c.result for c in answer.contexts] == [0 if granted else 3]
    assert answer.user.roles == ((RoleSelection(CT, scu=False, scp=True),) if granted else ())
    assert agreement.contexts == ({1: granted} if granted else {})


def test_a_requestor_without_roles_may_be_taken_as_scp() -> None:
    assumes = Capability(None, scu=True, scp=False, assumes_scp=True)
    answer, agreement = negotiate(
        request(ProposedContext(1, CT, (JPEG,))), {CT: assumes}.get, lambda _: False
    )
    assert answer.user.roles == ()
    assert agreement.contexts == {1: Context(1, CT, JPEG, scu=False, scp=True)}


@pytest.mark.parametrize(
    ("information", "rules"),
    [
        (b"", Rules()),
        (b"\1", Rules(relational=True)),
        (b"\0\1\1", Rules(combined_datetime=True)),
        (b"\2\0\0\0\0\1\0", Rules(empty_value=True)),
    ],
)
def test_the_extended_negotiation_is_answered_with_as_many_bytes(
    information: bytes, rules: Rules
) -> None:
    assert read_rules(information) == rules
    assert len(write_rules(rules, len(information))) == len(information)
    assert read_rules(write_rules(rules, 7)) == rules


def test_a_requestor_ignores_contexts_and_roles_that_it_has_not_proposed() -> None:
    proposed = request(
        *propose([(CT, (JPEG,)), (STUDY_ROOT_FIND, (IMPLICIT_LITTLE,)), ("1.5", ("1.6",))]),
        roles=(RoleSelection(CT, scu=False, scp=True),),
    )
    answer = AssociateAccept(
        "B",
        "A",
        (
            ContextResult(1, 0, JPEG),
            ContextResult(3, 0, IMPLICIT_LITTLE),
            ContextResult(5, 4, ""),
            ContextResult(99, 0, JPEG),
        ),
        UserInformation(
            4096,
            "1.2",
            roles=(
                RoleSelection(CT, scu=False, scp=True),
                RoleSelection(STUDY_ROOT_FIND, scu=False, scp=True),
            ),
            extended=(ExtendedNegotiation(STUDY_ROOT_FIND, b"\1"),),
        ),
    )
    agreement = read_acceptance(proposed, answer)
    assert agreement.contexts == {
        1: Context(1, CT, JPEG, scu=False, scp=True),
        3: Context(3, STUDY_ROOT_FIND, IMPLICIT_LITTLE),
    }
    assert agreement.max_length == 4096
    assert agreement.rules == {STUDY_ROOT_FIND: Rules(relational=True)}


def test_presentation_context_ids_are_odd_and_below_256() -> None:
    ids = [c.id for c in propose([("1.2", ("1.3",))] * MAX_PRESENTATION_CONTEXTS)]
    assert ids == list(range(1, 256, 2))


def test_uncompressed_syntaxes_are_preferred_only_with_a_decoder_and_after_the_receivers() -> None:
    assert preferred_for_sending(frozenset(), None) == ()
    assert preferred_for_sending(frozenset(), JPEG) == (JPEG,)
    assert preferred_for_sending(frozenset({JPEG}), JPEG) == (JPEG, *UNCOMPRESSED_SYNTAXES)


def test_identifiers_have_explicit_vrs_if_their_context_has() -> None:
    assert Context(1, STUDY_ROOT_FIND, EXPLICIT_LITTLE).explicit
    assert not Context(1, STUDY_ROOT_FIND, IMPLICIT_LITTLE).explicit
