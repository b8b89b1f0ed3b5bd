//! The wording of layout 1, the first released version of the HTML report of a failover drill (a
//! chaos test of one PostgreSQL cluster). The generator tag of these pages has no layout number.
//!
//! This wording must not change, because `kubectl domicile verify` renders existing pages again
//! with it and compares them byte for byte. It has no other use. The pages in `testdata/layout-1`
//! pin it.

use super::wording::Wording;

pub(super) static LAYOUT_1: Wording = Wording {
    pod_killed: "the primary's pod is killed",
    switchover: "the primary is asked to hand over",
    frozen: "the primary's machine freezes",
    zone_lost: "the primary's zone is lost",
    region_lost: "the primary's region is lost",
    passed: "If {fault}, {store} takes writes again after {gap}, and no acknowledged commit is lost.",
    passed_with_requests: "If {fault} while {requests} people ask to be deleted, {store} takes writes again after {gap}, and nothing \
        that was acknowledged is lost.",
    failed: "Not all that was expected held",
    failed_before_fault: "Nothing was broken, since it wouldn't have ended well",
    stopped: "It was ended early",
    unclear: "It can't be said how it went",
    skipped: "No good moment came",
    objectives_heading: "Expected and measured",
    objective_column: "Expected",
    result_column: "Measured",
    previous_column: "Last time, {day}",
    new_primary: "another instance takes over",
    rto: "writes again within {limit}",
    rpo: "no acknowledged commit is lost",
    no_duplicates: "none is there twice",
    instances_ready: "every copy is back",
    requests_intact: "no accepted request is lost or done twice",
    subjects_erased: "every invented person is erased within {minutes} min",
    requests_open: "{count} requests are open",
    timeline_heading: "The failover, step by step",
    detected: "the others know that it is gone",
    fenced: "it can acknowledge nothing any more",
    elected: "{primary} is elected",
    promoted: "{primary} takes writes",
    routed: "the Service {store}-rw leads to it",
    charts_heading: "Second by second",
    throughput: "Commits a second",
    latency: "Slowest commit of each second",
    peak: "up to",
    failed_legend: "red: failed, or without an answer",
    instances_heading: "Where every copy was at the end",
    instance_column: "Copy",
    details_heading: "Settings",
    load_value: "{rate} commits a second",
    requests_value: "{count} within {seconds} s, of a twin of {workflow}",
    due_label: "Due",
    ended_label: "Over",
    former_primary_label: "Primary before",
    commits_value: "{acknowledged} acknowledged, {unanswered} without an answer, {late} begun late",
    median_label: "Median commit before",
    median_value: "{median}",
    actions_label: "What we change",
    signed_note: "All of this page is made of it. {command} checks both, without a network.",
};
