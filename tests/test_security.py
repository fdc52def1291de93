"""docs/security.md: existing tests carry out each attack."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[1]
PAGE = (ROOT / "docs" / "security.md").read_text(encoding="utf-8")

TESTS = {
    "Replay": (
        "test_a_replayed_handshake_gets_no_answer",
        "test_a_replayed_counter_is_closed_without_an_answer",
    ),
    "Boot rollback": ("test_a_handshake_of_an_earlier_boot_gets_no_answer_after_a_restart",),
    "A spent invite": ("test_a_used_invite_gets_no_answer",),
    "An invite used twice": ("test_an_invite_used_by_two_nodes_suspends_both",),
    "A revoked member": (
        "test_a_revoked_member_is_disconnected_and_neither_asked_nor_admitted_again",
        "test_a_revoked_node_that_claims_to_be_a_member_gets_no_answer",
        "test_nobody_returns_under_another_name_by_an_expired_invite",
    ),
    "Slow loris": (
        "test_a_slow_outsider_is_disconnected_at_the_deadline",
        "test_a_request_ends_if_its_body_arrives_too_slowly",
    ),
    "10,000 half-open connections": (
        "test_outsiders_cannot_displace_a_member_with_a_slow_connection",
        "test_many_connections_without_the_token_do_not_keep_its_owner_out",
    ),
    "Using up file handles": (
        "test_a_node_continues_when_it_may_open_no_more_files",
        "test_outsiders_fill_no_log",
    ),
    "Id poisoning": ("test_a_forged_ask_is_the_peers_fault_and_is_not_remembered",),
    "A question about another clinic's study": (
        "test_a_clinic_neither_grants_nor_confines_the_study_of_another",
    ),
    "A flood of questions": ("test_a_clinic_that_takes_no_question_is_named",),
    "Forged rows": ("test_a_forged_part_spoils_only_answers_on_its_path",),
    "Forged Done or receipt": (
        "test_a_forged_answer_is_reported_and_does_not_count",
        "test_a_forged_receipt_does_not_count_and_its_member_is_recalled",
    ),
    "False pruning": (
        "test_a_node_that_loses_its_parent_or_is_recalled_asks_all_neighbours_again",
        "test_after_a_fault_the_reports_are_those_of_a_full_flood",
    ),
    "TTL games": ("test_an_ask_with_impossible_hops_is_the_peers_fault",),
    "Token reuse": ("test_a_neighbour_can_neither_close_nor_cancel_anothers_branch",),
    "Flooding": ("test_a_query_over_the_rate_limit_is_answered_as_busy",),
    "Taking all connections": ("test_one_member_cannot_take_all_links",),
    "Roster fork": ("test_a_fork_is_reported_and_the_lesser_role_is_valid",),
    "Filling the roster": (
        "test_of_many_admissions_by_one_invite_only_two_are_stored",
        "test_the_limit_of_entries_is_separate_for_each_founder",
    ),
    "Filling the disk": ("test_repeated_node_records_do_not_fill_the_disk",),
    "Demoting another": ("test_an_invite_redeemed_in_another_nodes_name_never_lowers_its_role",),
    "Another clinic's name": (
        "test_members_with_the_same_name_are_reported_and_shown_with_their_ids",
    ),
    "A malicious manifest": ("test_a_forged_manifest_is_the_senders_fault",),
    "Erasing a clinic's studies": (
        "test_more_than_twenty_erasures_an_hour_wait_for_a_founder",
        "test_a_thief_cannot_date_erasures_back",
        "test_what_also_came_in_elsewhere_stays",
    ),
    "A hostile dictionary": (
        "test_a_dictionary_is_a_chunk_that_this_link_has_carried_for_this_study",
        "test_a_wrong_chunk_is_no_dictionary_and_only_its_own_image_is_missing",
        "test_another_dictionary_at_the_holder_costs_one_repetition_without_it",
    ),
    "A decompression bomb": (
        "test_only_one_frame_of_the_expected_size_is_accepted_in_bounded_memory",
        "test_a_layout_of_another_size_never_reaches_the_decoder",
        "test_a_bad_compressed_chunk_counts_against_its_sender_and_is_asked_elsewhere",
    ),
    "A malicious list of chunk digests": ("test_a_wrong_leaf_list_is_blamed",),
    "Sharing an AE": ("test_a_record_signed_by_another_node_is_refused",),
    "Sending through another node": (
        "test_the_sharing_member_decides_who_may_use_its_destinations",
        "test_comments_for_other_members_have_no_addresses",
    ),
    "An outsider asks for teaching cases": (
        "test_only_members_that_have_accepted_find_a_case",
        "test_another_clinic_and_a_researcher_get_no_case_even_with_the_definition",
    ),
    "A researcher asks for more": (
        "test_before_a_release_the_laboratory_gets_no_row_or_byte",
        "test_an_open_collection_gives_nothing_of_the_clinics_archive",
        "test_a_clinic_refuses_a_definition_that_gives_the_key_away_or_names_a_patient",
    ),
    "False delivery reports": ("test_impossible_reports_are_protocol_errors",),
    "Calling without being listed": (
        "test_a_rejection_is_logged_once_with_the_command_that_admits_the_caller",
    ),
    "False HL7 messages": ("test_a_host_is_refused_until_an_administrator_approves_it",),
    "False GDT files": (
        "test_each_mutated_file_is_applied_or_refused",
        "test_a_request_to_show_opens_its_workstations_patient_after_a_sign_in",
    ),
    "Garbage": ("test_mutated_input_ends_only_its_own_association",),
    "Silence": ("test_a_silent_peer_is_disconnected_in_every_state",),
    "Many associations": (
        "test_the_number_of_associations_of_one_ae_is_limited",
        "test_a_connection_without_an_association_is_closed_for_a_newer_one",
    ),
    "Forged requests": ("test_a_form_of_another_site_changes_nothing",),
    "Guessing passwords": (
        "test_a_wrong_password_is_refused_and_then_delayed",
        "test_delays_after_wrong_passwords_grow_for_each_name",
    ),
    "Changing the audit log": ("test_a_removed_or_changed_line_is_found",),
    "Taking over a set-up": ("test_the_key_of_the_setup_works_once_and_for_fifteen_minutes",),
    "Formulas in the audit log's export": ("test_texts_stay_text_in_the_export_which_is_audited",),
    "Using DICOMweb without a token": (
        "test_only_options_are_answered_without_a_token",
        "test_a_token_is_found_until_it_is_removed",
        "test_other_hosts_can_use_dicomweb_only_over_tls",
    ),
    "Tiny PDUs": ("test_a_tiny_maximum_length_is_rejected",),
    "Using one service for another": ("test_a_presentation_context_serves_only_its_own_service",),
    "Storage commitment without end": (
        "test_open_requests_are_limited_in_total_and_for_each_requestor",
    ),
    "Redirecting commitment reports": ("test_of_aes_with_one_title_the_requestor_gets_the_report",),
    "Reading or changing DICOM over TLS": (
        "test_old_versions_of_tls_are_refused",
        "test_a_client_without_a_valid_certificate_is_refused_and_told_why",
    ),
    "Another AE's title": ("test_only_the_certificate_trusted_for_an_ae_title_may_use_it",),
    "Calling after trust was removed": ("test_a_change_of_trust_takes_effect_without_a_restart",),
    "Endless TLS key updates": (
        "test_a_peer_that_requests_new_keys_without_reading_is_disconnected",
    ),
    "Learning of files or addresses": ("test_a_database_error_is_answered_without_file_names",),
    "Path traversal": (
        "test_no_name_in_a_zip_decides_where_anything_is_written",
        "test_a_zip_bomb_is_refused_before_it_is_opened",
        "test_a_uid_never_becomes_a_path",
    ),
    "Links on a portable disk": ("test_links_on_a_disk_lead_to_no_other_files",),
    "Theft of the token file": ("test_other_users_of_the_machine_cannot_read_any_file_of_a_home",),
    "Web pages": ("test_requests_from_outsiders_or_web_pages_and_too_large_ones_are_refused",),
    "A worklist folder": ("test_a_hanging_network_share_blocks_no_other_threads",),
    "Changed bytes on the disk": ("test_all_bytes_are_read_again_for_a_request",),
    "Compressed pixels that harm a decoder": ("test_a_failing_decoder_affects_one_instance",),
}
"""The tests that carry out each attack of the page. Their names are unique."""


def test_every_attack_on_the_page_has_a_defence_and_tests():
    _, _, tables = PAGE.partition("## Attacks and defences")
    rows = re.findall(r"^\| \*\*(.+?)\*\*.* \| \S.* \|$", tables, re.MULTILINE)
    assert rows == list(TESTS)


def test_every_test_of_an_attack_exists():
    sources = [file.read_text(encoding="utf-8") for file in (ROOT / "tests").rglob("test_*.py")]
    defined = set(re.findall(r"^(?:async )?def (test_\w+)\(", "\n".join(sources), re.MULTILINE))
    assert {name for names in TESTS.values() for name in names} <= defined
