//! Short histories that have broken a guarantee. The oracle checks each event, and a case states which
//! accounts remain in the end. Data subjects 1 to 3 have signed up before it begins.

use super::events::Event::{
    AddDatabase, AddLookup, AddPhoneRule, AddTable, CapitalizeStoredAddress, ChangeAddress,
    CoverTables, DeletionAndAccess, DisableBackups, EnableBackups, Failover, GuestDeletion, Hold,
    Import, MarkRecoveryTarget, Message, MistypedHold, OptIn, Release, RenameIdentifier,
    RenameTarget, RepeatDeletion, Request, Restore, RestoreAgain, Review, SecondWorkflow, SignUp,
    SignUpWithAddressOf, TakeAddressOf, Upgrade,
};
use super::events::{Approval, Event, Given, Kind, Link, Subject};
use crate::upgrade::driver::STEPS;

const fn erase(subject: Subject, given: Given) -> Event {
    Request(Kind::Deletion, subject, given, Approval::NotNeeded)
}

const fn erase_after_approval(subject: Subject, given: Given) -> Event {
    Request(Kind::Deletion, subject, given, Approval::Needed)
}

const fn access(subject: Subject, given: Given) -> Event {
    Request(Kind::Access, subject, given, Approval::NotNeeded)
}

const fn opt_out(subject: Subject, given: Given) -> Event {
    Request(Kind::OptOut, subject, given, Approval::NotNeeded)
}

macro_rules! cases {
    ($first:expr; $($name:ident: $events:expr => $customers:literal;)*) => {$(
        #[test]
        #[ignore = "make soak: each case starts a store, and most a second one"]
        fn $name() {
            let history = [&$first[..], &[1, 2, 3].map(SignUp), &$events].concat();
            let customers = super::run_history(&history).unwrap_or_else(|failure| panic!("{failure}"));
            assert_eq!(customers, $customers);
        }
    )*};
}

// The shortest manifest, which has no `spec.resolve`.
cases! {
    [];
    address_matches_in_any_stored_case: [CapitalizeStoredAddress(1), erase(1, Given::AddressAndId)] => "2 3";
    mistyped_id_erases_only_the_requester: [erase(1, Given::AddressAndIdOf(2))] => "2 3";
    shared_address_erases_only_the_requester: [SignUpWithAddressOf(4, 1), erase(4, Given::AddressAndId)] => "1 2 3";
    cascade_spares_a_held_partner: [Hold(1), AddTable(Link::Cascade), erase(2, Given::AddressAndId), CoverTables] => "1 3";
    id_of_another_tenant_is_spared: [AddTable(Link::PartOfKey), erase(1, Given::AddressAndId)] => "2 3";
    export_precedes_the_deletion: [
        DeletionAndAccess(1), Request(Kind::Access, 2, Given::AddressAndId, Approval::Needed), erase(2, Given::AddressAndId),
    ] => "3";
    repeated_deletion_is_one_request: [erase_after_approval(1, Given::AddressAndId), RepeatDeletion(1)] => "2 3";
    second_workflow_erases_nobody_whom_the_first_holds: [Hold(1), SecondWorkflow(1), erase(2, Given::AddressAndId)] => "1 3";
    second_workflow_accepts_no_hold_that_the_first_ignores: [SecondWorkflow(1)] => "1 2 3";
    rule_that_follows_an_erased_table_finds_its_rows: [AddTable(Link::ThroughPurchase), erase(1, Given::AddressAndId)] => "2 3";
    rule_after_a_new_timeline_finds_its_rows: [AddTable(Link::ThroughPurchase), erase(1, Given::AddressAndId), Upgrade] => "2 3";
    id_of_another_tenant_is_not_exported: [AddTable(Link::PartOfKey), access(1, Given::AddressAndId), RenameTarget] => "1 2 3";
    export_after_a_cutover_spares_the_new_owner_of_an_address:
        [access(1, Given::AddressAndId), ChangeAddress(1), TakeAddressOf(3, 1), Import] => "1 2 3";
}

cases! {
    [AddLookup];
    import_keeps_erasures_holds_and_opt_outs: [
        erase(1, Given::Address), Hold(2), erase(2, Given::AddressAndId), opt_out(3, Given::Id), Failover, SignUp(4), Import, SignUp(5),
    ] => "3-sale 4 5";
    ledger_of_a_second_workflow_hinders_no_upgrade_or_restore: [
        Hold(1), AddDatabase, SecondWorkflow(1), MarkRecoveryTarget, SecondWorkflow(2), erase(2, Given::Address), Upgrade, Restore,
        SecondWorkflow(1),
    ] => "1 3";
    import_spares_the_new_owner_of_an_erased_address: [erase(1, Given::Address), TakeAddressOf(2, 1), Import] => "2 3";
    restore_after_an_import_brings_nobody_back: [erase(1, Given::Address), Import, MarkRecoveryTarget, erase(2, Given::Address), Restore] => "3";
    restore_to_before_an_upgrade_keeps_later_erasures_holds_and_opt_outs: [
        SignUp(4), MarkRecoveryTarget, erase(4, Given::Address), Upgrade, erase(1, Given::Address), Hold(2), opt_out(3, Given::Id), Restore,
        erase(2, Given::AddressAndId), Upgrade, Failover,
    ] => "3-sale";
    restore_to_before_the_upgrade_of_a_restored_store_brings_nobody_back: [
        MarkRecoveryTarget, Restore, Upgrade, erase(1, Given::Address), Hold(2), RestoreAgain, erase(2, Given::AddressAndId),
    ] => "3";
    upgrade_without_backups_hides_no_erasure_from_a_restore: [
        MarkRecoveryTarget, DisableBackups, erase(1, Given::Address), Upgrade, erase(2, Given::Address), EnableBackups, Restore,
    ] => "3";
    mistyped_id_reaches_nobody_else: [
        Request(Kind::Access, 1, Given::AddressAndIdOf(2), Approval::NotNeeded), Review, erase(1, Given::AddressAndIdOf(2)),
    ] => "2 3";
    hold_on_the_owner_of_a_mistyped_id_delays_nobody: [Hold(2), erase(1, Given::AddressAndIdOf(2)), Review] => "2 3";
    address_with_a_capital_letter_erases_the_stored_spelling: [erase(1, Given::CapitalizedAddress)] => "2 3";
    address_that_changes_owners_after_the_lookup_erases_only_the_requester: [
        erase_after_approval(1, Given::Address), ChangeAddress(1), TakeAddressOf(2, 1),
    ] => "2 3";
    selection_of_an_account_that_was_erased_meanwhile_reports_its_retained_rows: [
        erase(1, Given::Address), TakeAddressOf(2, 1), erase(2, Given::Address), erase(2, Given::AddressAndId),
    ] => "3";
    repeated_export_omits_the_new_owner_of_the_address: [
        AddTable(Link::NoForeignKey), erase(3, Given::Address), Request(Kind::Access, 1, Given::Address, Approval::NotNeeded),
        ChangeAddress(1), TakeAddressOf(2, 1), CoverTables,
    ] => "1 2";
    rule_added_after_the_parent_is_gone_finds_its_rows: [
        AddTable(Link::NoForeignKey), erase(1, Given::Address), CoverTables,
    ] => "2 3";
    rule_added_after_a_rename_finds_its_rows: [
        AddTable(Link::NoForeignKey), erase(1, Given::Address), RenameTarget, CoverTables,
    ] => "2 3";
    rename_of_an_identifier_hides_no_uncovered_table: [AddTable(Link::NoForeignKey), RenameIdentifier, erase(1, Given::Address)] => "2 3";
    erasure_right_after_a_migration_orphans_no_rows: [
        erase(3, Given::AddressAndId), AddTable(Link::SetNull), erase(1, Given::AddressAndId), CoverTables,
    ] => "2";
    holds_and_opt_outs_outlive_renames: [
        Hold(1), opt_out(2, Given::Id), RenameIdentifier, RenameTarget, erase(1, Given::AddressAndId), erase(3, Given::AddressAndId), Release(1),
    ] => "2-sale";
    hold_protects_rows_from_the_erasure_of_another_subject: [
        Message(1, 2), Hold(2), erase(1, Given::AddressAndId), erase(3, Given::AddressAndId), Release(2),
    ] => "2";
    hold_with_a_mistyped_id_protects_the_account_of_its_address: [Message(1, 2), MistypedHold(2, 3), erase(1, Given::AddressAndId)] => "2 3";
    restore_spares_the_former_owner_of_an_address: [
        AddDatabase, MarkRecoveryTarget, ChangeAddress(1), ChangeAddress(2), GuestDeletion(1), SignUp(4), TakeAddressOf(4, 2),
        erase(4, Given::Address), Restore,
    ] => "1 2 3";
    opt_outs_need_only_the_identifiers_of_their_purpose_in_any_spelling: [
        AddPhoneRule, opt_out(1, Given::FormattedPhone), opt_out(2, Given::Id),
    ] => "1-calls 2-sale 3";
    restore_erases_a_subject_whose_address_was_anothers: [
        MarkRecoveryTarget, ChangeAddress(2), TakeAddressOf(1, 2), erase(1, Given::Address), Restore,
    ] => "2 3";
    restored_store_issues_no_id_of_an_open_request: [
        MarkRecoveryTarget, SignUp(4), erase_after_approval(4, Given::AddressAndId), Restore, SignUp(5),
    ] => "1 2 3 5";
    restore_replays_erasures_in_an_additional_database_by_the_addresses_in_the_backup: [
        AddDatabase, MarkRecoveryTarget, ChangeAddress(2), TakeAddressOf(1, 2), erase(1, Given::Address), Restore,
    ] => "2 3";
    second_restore_replays_the_erasures_of_the_first_restored_store: [
        MarkRecoveryTarget, Restore, erase(1, Given::Address), Hold(2), RestoreAgain, erase(2, Given::AddressAndId),
    ] => "3";
    store_that_was_restored_to_before_a_failover_has_usable_backups: [
        MarkRecoveryTarget, DisableBackups, EnableBackups, DisableBackups, EnableBackups, Failover, Restore,
        MarkRecoveryTarget, Failover, erase(1, Given::AddressAndId), Restore,
    ] => "2 3";
    restore_stops_after_an_erasure_without_backups: [MarkRecoveryTarget, DisableBackups, erase(1, Given::AddressAndId), Restore] => "2 3";
    restore_skips_an_opt_out_that_was_lifted: [
        MarkRecoveryTarget, opt_out(1, Given::Id), opt_out(2, Given::Id), OptIn(1), Restore,
    ] => "1 2-sale 3";
}

/// The oracle computes for seconds, so the instance manager needs a thread of its own.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "make soak: submits 1,000 requests"]
async fn thousand_erasures_during_an_import_close_without_review() {
    assert_eq!(
        Box::pin(super::runner::erase_during_import(2000))
            .await
            .unwrap(),
        1000
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make soak: submits 1,000 requests"]
async fn thousand_erasures_after_an_upgrade_outlive_a_restore_to_before_it() {
    let resurrected = Box::pin(super::restore_after_erasures(1000)).await;
    assert_eq!(resurrected.unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make soak: starts a store with a gateway"]
async fn gateway_holds_submissions_during_an_upgrade() {
    assert_eq!(
        Box::pin(super::submit_during_upgrade(None)).await.unwrap(),
        0
    );
}

async fn assert_upgrade_loses_nothing(victim: usize) {
    for step in STEPS {
        let submitted = Box::pin(super::submit_during_upgrade(Some((step, victim)))).await;
        submitted.unwrap_or_else(|violation| panic!("{step:?}: {violation}"));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make soak: upgrades seven stores"]
async fn upgrade_loses_nothing_if_the_primary_is_killed_at_any_step() {
    assert_upgrade_loses_nothing(0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make soak: upgrades seven stores"]
async fn upgrade_loses_nothing_if_a_standby_is_killed_at_any_step() {
    assert_upgrade_loses_nothing(1).await;
}
