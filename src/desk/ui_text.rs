//! Provides the web console's English labels and messages for privacy requests, tasks and blockers.
//! A task is manual work that a request waits for, and a blocker is a problem that stops requests.
//! The texts say "system" for a target, from which data is erased or exported. Static headings are
//! in the templates.
//!
//! The texts use a privacy professional's terms instead of internal codes where possible, and never
//! contain personal data.

use std::collections::BTreeMap;

use domicile_api::rights_targets::OptOutPurpose;
use domicile_api::rights_workflow::Regime;
use domicile_ledger::desk::{RequestBlocker, RequestRow, TASK_COUNT_LIMIT, TaskKind};
use domicile_requests::model::{
    Channel, PrivacyRequestKind, RequestState, SHARED_SUFFIX, is_pending_grant,
};
use domicile_requests::outcome::{Conclusion, Disposition, Outcome};
use domicile_requests::view::{RequestView, StepState, StepView};
use domicile_rules::deadlines::rules;
use serde::Deserialize as _;
use serde::de::value::{Error, StrDeserializer};
use uuid::Uuid;

/// The column headings of the request register (the yearly list of requests for auditors).
pub const REGISTER_COLUMNS: [&str; 17] = [
    "reference",
    "received",
    "channel",
    "request type",
    "laws",
    "due",
    "extension reason",
    "closed (UTC)",
    "outcome",
    "reason",
    "legal grounds",
    "days",
    "late",
    "systems searched",
    "responded (UTC)",
    "received (UTC)",
    "due (UTC)",
];

/// Returns the last 12 hexadecimal digits of a request ID, which are random.
#[must_use]
pub fn short_reference(id: Uuid) -> String {
    let id = id.simple().to_string();
    id.chars().skip(20).collect()
}

#[must_use]
pub fn kind_label(kind: PrivacyRequestKind) -> &'static str {
    match kind {
        PrivacyRequestKind::Deletion => "Deletion",
        PrivacyRequestKind::Access => "Access",
        PrivacyRequestKind::Correction => "Correction",
        PrivacyRequestKind::OptOut => "Opt-out",
    }
}

/// Returns the type of a request in a list.
#[must_use]
pub fn row_kind_label(entry: &RequestRow) -> String {
    let prefix = if entry.is_appeal { "Appeal: " } else { "" };
    format!("{prefix}{}", kind_label(entry.kind))
}

#[must_use]
pub fn request_heading(kind: PrivacyRequestKind) -> &'static str {
    match kind {
        PrivacyRequestKind::Deletion => "Deletion request",
        PrivacyRequestKind::Access => "Access request",
        PrivacyRequestKind::Correction => "Correction request",
        PrivacyRequestKind::OptOut => "Opt-out request",
    }
}

/// Returns the label for the way in which a request reached the organization.
#[must_use]
pub fn channel_label(channel: Channel) -> &'static str {
    match channel {
        Channel::Api => "Web form or app",
        Channel::Operator => "Mail, phone or in person",
        Channel::Agent => "Authorized agent",
        Channel::Registry => "Government registry (DROP)",
    }
}

#[must_use]
pub fn purposes_label(purposes: &[OptOutPurpose]) -> String {
    let labels = purposes.iter().map(|purpose| match purpose {
        OptOutPurpose::Sale => "Sale",
        OptOutPurpose::Advertising => "Sharing and targeted advertising",
        OptOutPurpose::Profiling => "Profiling",
        OptOutPurpose::Sensitive => "Sensitive information (request to limit)",
        OptOutPurpose::Marketing => "Direct marketing",
        OptOutPurpose::Processing => "All processing (objection or restriction)",
    });
    Vec::from_iter(labels).join(", ")
}

#[must_use]
pub fn state_label(state: RequestState) -> &'static str {
    match state {
        RequestState::AwaitingApproval => "Awaiting verification",
        RequestState::Open => "In progress",
        RequestState::InReview => "In review",
        RequestState::Ready => "Export ready",
        RequestState::Closed => "Completed",
        RequestState::NobodyFound => "No match",
        RequestState::Withdrawn => "Withdrawn",
        RequestState::Unreadable => "Unreadable",
        RequestState::Expired => "Export expired",
    }
}

/// A status label with its color.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Badge {
    /// The status, as text.
    pub label: &'static str,
    /// The CSS class that sets the color.
    pub tone: &'static str,
}

/// Returns the status badge of a request. The disposition of a closed one takes precedence over its state.
#[must_use]
pub fn status_badge(status: RequestState, disposition: Disposition) -> Badge {
    let badge = |label, tone| Badge { label, tone };
    let status = match disposition {
        Disposition::Refused => return badge("Denied", "danger"),
        Disposition::PartlyComplied => return badge("Completed in part", "warning"),
        Disposition::Resubmitted => return badge("Replaced", "neutral"),
        Disposition::Complied => RequestState::Closed,
        Disposition::NoMatch => RequestState::NobodyFound,
        Disposition::Open | Disposition::Withdrawn | Disposition::Lapsed => status,
    };
    let tone = match status {
        RequestState::AwaitingApproval | RequestState::InReview | RequestState::Ready => "warning",
        RequestState::Open => "info",
        RequestState::Closed => "success",
        RequestState::NobodyFound | RequestState::Withdrawn => "neutral",
        RequestState::Unreadable | RequestState::Expired => "danger",
    };
    badge(state_label(status), tone)
}

/// Words that labels show in capitals.
const ACRONYMS: [&str; 16] = [
    "api", "crm", "dob", "gaid", "guid", "iban", "id", "idfa", "imei", "ip", "maid", "ssn", "url",
    "uuid", "vat", "vin",
];

/// Derives a label from a camelCase or kebab-case name: `customerId` becomes `Customer ID`.
#[must_use]
pub fn humanize_name(name: &str) -> String {
    let mut spaced = String::new();
    let mut after_lowercase = false;
    for c in name.chars() {
        if c.is_uppercase() && after_lowercase {
            spaced.push(' ');
        }
        after_lowercase = c.is_lowercase() || c.is_ascii_digit();
        spaced.push(if matches!(c, '-' | '_') { ' ' } else { c });
    }
    let words = spaced.split_whitespace().map(|word| {
        let lowercase = word.to_lowercase();
        if ACRONYMS.contains(&lowercase.as_str()) {
            word.to_uppercase()
        } else if word.chars().skip(1).any(char::is_uppercase) {
            word.to_owned()
        } else {
            lowercase
        }
    });
    capitalize(&words.collect::<Vec<_>>().join(" "))
}

/// The display labels of identifiers, by name (`spec.desk.identifierLabels`).
#[derive(Clone, Debug, Default)]
pub struct IdentifierLabels(pub BTreeMap<String, String>);

impl IdentifierLabels {
    /// Returns the configured label, or else one that is derived from the name.
    #[must_use]
    pub fn label(&self, name: &str) -> String {
        if let Some(name) = name.strip_suffix(SHARED_SUFFIX) {
            return format!("{} (may be another person's)", self.label(name));
        }
        self.0
            .get(name)
            .cloned()
            .unwrap_or_else(|| humanize_name(name))
    }
}

/// Returns the text with its first letter in uppercase.
#[must_use]
pub fn capitalize(text: &str) -> String {
    let mut chars = text.chars();
    let first = chars.next().into_iter().flat_map(char::to_uppercase);
    first.chain(chars).collect()
}

/// Returns the label for the reason of a deadline extension. API clients can record reasons of
/// their own.
#[must_use]
pub fn extension_reason_label(code: &str) -> String {
    match code {
        "complexity" => "Complexity of the request".to_owned(),
        other => humanize_name(other),
    }
}

/// Explains the outcome of a closed request.
#[must_use]
pub fn outcome_text(outcome: &Outcome) -> &'static str {
    match outcome.conclusion {
        Conclusion::Denied { .. } => "The request was denied.",
        Conclusion::AllRetained => {
            "The request was denied: all data is retained, and nothing was deleted."
        }
        Conclusion::NotAttributable => {
            "The request was denied: none of the matching accounts was attributed to the requester."
        }
        Conclusion::NotSearched => {
            "The request was denied: its systems were removed before they were searched."
        }
        Conclusion::Fulfilled if outcome.is_partial() => {
            "The request was fulfilled in part. The final response states what was kept or skipped."
        }
        Conclusion::Fulfilled => "The request was fulfilled.",
        Conclusion::Resubmitted => {
            "This request was replaced by a new one because it lacked a required identifier. See the replacement request for the outcome."
        }
        Conclusion::NoMatch => "No system held data for the identifiers in the request.",
        Conclusion::Withdrawn => "The requester withdrew the request.",
        Conclusion::Unreadable => {
            "The encryption key for this request was lost, so its identifiers cannot be read. The data subject must submit a new request."
        }
        Conclusion::Expired => {
            "The export was not delivered in time and has been deleted. The data subject must submit a new request."
        }
        Conclusion::Pending => "",
    }
}

/// Returns the term that the yearly reports use for a disposition.
#[must_use]
pub fn disposition_label(disposition: Disposition) -> &'static str {
    match disposition {
        Disposition::Complied => "complied with in whole",
        Disposition::PartlyComplied => "complied with in part",
        Disposition::NoMatch => "no data found",
        Disposition::Refused => "denied",
        Disposition::Withdrawn => "withdrawn by requester",
        Disposition::Lapsed => "expired or unreadable",
        Disposition::Resubmitted => "replaced by another request",
        Disposition::Open => "response pending",
    }
}

/// Returns the title of a law, or its ID if this release does not know it.
#[must_use]
pub fn law_title(id: &str) -> String {
    match Regime::deserialize(StrDeserializer::<Error>::new(id)) {
        Ok(regime) => rules(regime).title.to_owned(),
        Err(_) => id.to_owned(),
    }
}

#[must_use]
pub fn task_label(task: TaskKind) -> &'static str {
    match task {
        TaskKind::Approve => "Verify identity",
        TaskKind::ReviewNoMatch => "Review no match",
        TaskKind::ExecuteManually => "Fulfill manually",
        TaskKind::DeliverExport => "Deliver export",
        TaskKind::Resubmit => "Resubmit",
        TaskKind::Acknowledge => "Acknowledge",
        TaskKind::Respond => "Send response",
        TaskKind::OnHold => "Held deletion",
        TaskKind::Manual => "Manual task",
    }
}

/// Explains why a task exists and how to complete it.
#[must_use]
pub fn task_instructions(task: TaskKind, view: &RequestView, targets: &[String]) -> String {
    match task {
        TaskKind::Approve => {
            "Verify the data subject's identity, then approve or deny the request. Processing starts only after approval, but \
             the response deadline keeps running."
                .to_owned()
        }
        TaskKind::ReviewNoMatch if view.steps.iter().any(StepView::has_unselected_match) => {
            "Accounts match this request, but none was selected as the data subject's. Closing the request denies it as not \
             verifiable. If the data subject can identify an account, submit a new request for it."
                .to_owned()
        }
        TaskKind::ReviewNoMatch => {
            "No system holds data for the identifiers in this request. Check for typos and for other identifiers, such as a \
             previous email address, and submit a new request if you find one. Otherwise, close the request and \
             notify the data subject."
                .to_owned()
        }
        TaskKind::ExecuteManually if view.kind == PrivacyRequestKind::OptOut => format!(
            "No system has applied the opt-out for these purposes: {}. Stop these uses of the data subject's personal data in every \
             system. Then mark the opt-out as completed and notify the data subject.",
            purposes_label(view.manual_work.as_ref().map_or(&view.purposes, |work| &work.purposes))
        ),
        TaskKind::ExecuteManually => format!(
            "Make the requested correction in every system that holds the data.{} Then mark the correction as completed and \
             notify the data subject.",
            view.manual_work.as_ref().map(|work| format!(" Domicile cannot correct {}.", join_names(&work.targets))).unwrap_or_default()
        ),
        TaskKind::DeliverExport => {
            "Review the export, and leave out the personal data of other people. The review's summary shows whether you can release it \
             through the portal. If not, download it, send it to the data subject, and mark it as delivered, which deletes the stored export."
                .to_owned()
        }
        TaskKind::Resubmit => format!(
            "This request lacks an identifier that is required to search {}. Submit a replacement request with that identifier, \
             then mark this request as replaced.",
            join_names(targets)
        ),
        TaskKind::Acknowledge => {
            "Send the data subject an acknowledgment of the request, then mark the letter as sent.".to_owned()
        }
        // The page has a section of its own for this work.
        TaskKind::OnHold | TaskKind::Manual => String::new(),
        TaskKind::Respond => {
            "Send the data subject the final response, then mark the letter as sent. Marking it as sent deletes the contact \
             address.".to_owned()
        }
    }
}

pub const SELECT_ACCOUNTS: &str = "An account that matches this request may belong to another person, because the address is shared or \
    may have a new owner. Show the data subject, verify the requester's identity, and select the requester's accounts.";

pub const CONTRADICTORY_IDENTIFIERS: &str = "The identifiers in this request belong to different accounts, or no account has its ID. \
    One of them may be mistyped or outdated. Show the data subject, verify the requester's identity, and select the requester's accounts.";

pub const NO_ACCOUNT: &str = "No account has this address. If the requester has an account under another one, withdraw the request and \
    submit it again with the account's ID. Otherwise, show the data subject and continue without an account.";

pub const SUPPLY_ACCOUNT_ID: &str = "An earlier deletion request with this address may have left data under the ID of an account that \
    can no longer be looked up. The address may have a new owner. If that account was the requester's, get its ID from the requester or \
    from the retained records, withdraw this request, and submit it again with the ID and the same date of receipt. To continue without \
    that data, show the data subject and confirm the accounts.";

/// The instructions for a correction in a workflow with targets that take corrections.
pub const ENTER_CORRECTION: &str =
    "Decide which changes to accept, then enter the accepted values below.";

/// Shown to the submitter of a request that needs two-person approval.
pub const NEEDS_OTHER_APPROVER: &str = "You submitted this request, so another user must approve it. The response deadline keeps running.";

pub const NEEDS_OTHER_REVIEWER: &str = "You decided the original request, so another user must decide this appeal. The response deadline keeps running.";

pub const DECIDE_APPEAL: &str = "Review the original decision, and verify the appellant's identity. Approve to carry out the request, or deny to uphold the decision.";

/// Returns a one-line description of the task, for the task list.
#[must_use]
pub fn task_summary(entry: &RequestRow) -> String {
    match entry.task {
        Some(_) if entry.unsent_email => "An email to the data subject was not sent".to_owned(),
        Some(TaskKind::Approve) if entry.state == RequestState::Open => {
            "Review the exception for a new or renamed system".to_owned()
        }
        Some(TaskKind::Approve) => "Approve or deny the request".to_owned(),
        Some(TaskKind::ReviewNoMatch) => "No system holds matching data".to_owned(),
        Some(TaskKind::ExecuteManually) => "Apply the change in your systems".to_owned(),
        Some(TaskKind::DeliverExport) => "The export is ready for review".to_owned(),
        Some(TaskKind::Resubmit) => {
            format!(
                "Another identifier is required for {}",
                join_names(&entry.targets)
            )
        }
        Some(TaskKind::Acknowledge) => "Confirm receipt to the data subject".to_owned(),
        Some(TaskKind::Respond) if entry.task_due < Some(entry.deadline) => {
            "The contact address expires before the response deadline".to_owned()
        }
        Some(TaskKind::Respond) => "The request is closed".to_owned(),
        Some(TaskKind::Manual) => {
            format!("Carry out the request in {}", join_names(&entry.targets))
        }
        Some(TaskKind::OnHold) => {
            "If the legal hold will outlast the deadline, record an exception".to_owned()
        }
        None => String::new(),
    }
}

/// The description of a problem that blocks requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockerText {
    pub problem: String,
    /// Whom to contact, or what to do.
    pub remedy: &'static str,
}

/// Describes the failure code `reason` of a target, or of the work for a request at that target.
#[must_use]
pub fn describe_blocker(target: Option<&str>, reason: &str, detail: Option<&str>) -> BlockerText {
    let has_target = target.is_some();
    let target = target.unwrap_or("a system");
    let (problem, remedy) = match reason {
        "unreachable" => (format!("{target} is unreachable"), CONTACT_TARGET_ADMIN),
        "credentials" => (
            format!("{target} rejects the configured password or certificate"),
            CONTACT_TARGET_ADMIN,
        ),
        "missing" => (
            format!("{target} lacks a table or column that the workflow's rules refer to"),
            CONTACT_WORKFLOW_ADMIN,
        ),
        "identifier" => (
            format!("{target} cannot be searched with the identifiers in the request"),
            "Submit a replacement request with the identifier that this system uses.",
        ),
        "timeout" => (format!("operations on {target} time out"), CONTACT_TARGET_ADMIN),
        "refused" if detail.is_some_and(is_pending_grant) => (
            format!("Domicile's access to the data in {target} is still pending"),
            "Processing normally resumes by itself within a minute.",
        ),
        "refused" => (format!("{target} rejects the operation"), CONTACT_TARGET_ADMIN),
        "locked" => (format!("the data in {target} is locked by other clients"), CONTACT_TARGET_ADMIN),
        "legal-hold" => (
            format!("the deletion would change data in {target} that a legal hold protects"),
            "It continues once the hold is released. If the hold will outlast the deadline, record an exception.",
        ),
        "still-there" => (
            format!("data reappeared in {target} after it was deleted"),
            CONTACT_TARGET_ADMIN,
        ),
        "in-progress" => (
            format!("{target} has started the deletion, and has not finished it yet"),
            CONTACT_TARGET_ADMIN,
        ),
        "lease-expired" => (
            format!("the worker for {target} is repeatedly interrupted"),
            CONTACT_WORKFLOW_ADMIN,
        ),
        "no-worker" => (format!("no worker is running for {target}"), CONTACT_WORKFLOW_ADMIN),
        "retired" => (
            format!("{target} was removed from the workflow"),
            CONTACT_WORKFLOW_ADMIN,
        ),
        "rules-leave-out" if has_target => (
            format!("requests in {target} are paused because the workflow's rules miss linked data or could reach other people"),
            CONTACT_WORKFLOW_ADMIN,
        ),
        "rules-leave-out" => (
            "all systems are processed, but some personal data is not covered by the workflow's rules".to_owned(),
            CONTACT_WORKFLOW_ADMIN,
        ),
        "hold-key-lost" => (
            format!("deletions in {target} are paused because the key of a legal hold was lost"),
            CONTACT_WORKFLOW_ADMIN,
        ),
        "holds-missing" => (
            format!("deletions in {target} are paused because legal holds may be missing, or a rule is invalid"),
            CONTACT_WORKFLOW_ADMIN,
        ),
        "hold-incomplete" => (
            format!("deletions in {target} are paused because a legal hold lacks an identifier that this system uses"),
            "Ask a user who manages legal holds to place it again with that identifier.",
        ),
        "hold-unresolved" => (
            format!("deletions in {target} are paused until the account of a new legal hold is looked up"),
            CONTACT_WORKFLOW_ADMIN,
        ),
        "access-unresolved" => (
            format!("deletions in {target} are paused until the account of an earlier access request is looked up"),
            "Open a waiting deletion to find that request. Have the error of its lookup fixed, or deny or withdraw it.",
        ),
        "protocol" => (format!("{target} returned an unexpected response"), CONTACT_TARGET_ADMIN),
        _ => (format!("{target} reported an error"), CONTACT_TARGET_ADMIN),
    };
    BlockerText { problem, remedy }
}

const CONTACT_TARGET_ADMIN: &str = "Contact the administrator of that system.";
const CONTACT_WORKFLOW_ADMIN: &str = "Contact the workflow administrator.";

/// Returns the message that a user can forward to an administrator. It contains no personal data.
#[must_use]
pub fn admin_message(blocker: &RequestBlocker, workflow: &str, due: Option<&str>) -> String {
    let (target, detail) = (blocker.target.as_deref(), blocker.detail.as_deref());
    let problem = describe_blocker(target, &blocker.reason, detail).problem;
    let deadline_note = due.map(|due| format!(" (earliest response deadline: {due})"));
    let detail = detail.map(|d| format!(" {d}."));
    format!(
        "{} blocked in workflow {workflow}{}: {problem}.{} Reason code: {}",
        request_count(blocker.waiting),
        deadline_note.unwrap_or_default(),
        detail.unwrap_or_default(),
        blocker.reason
    )
}

/// Formats a count such as `1 request` or `1,000+ requests`.
#[must_use]
pub fn request_count(n: u32) -> String {
    match n {
        1 => "1 request".to_owned(),
        n => format!("{} requests", task_count(n)),
    }
}

/// Formats a count that the ledger caps at [`TASK_COUNT_LIMIT`].
#[must_use]
pub fn task_count(n: u32) -> String {
    capped_count(n, TASK_COUNT_LIMIT)
}

/// Formats a count that stopped at `limit`, such as `1,234` or `10,000+`. Only for counts below a
/// million.
#[must_use]
pub fn capped_count(n: u32, limit: u32) -> String {
    let suffix = if n >= limit { "+" } else { "" };
    match n.min(limit) {
        n @ 1_000.. => format!("{},{:03}{suffix}", n / 1_000, n % 1_000),
        n => format!("{n}{suffix}"),
    }
}

/// Returns the status label of a step (the work for one request at one target) that has no outcome
/// yet. `awaits_second_probe` means that the erasure was verified once and will be verified again.
#[must_use]
pub fn step_status_label(
    state: StepState,
    awaits_second_probe: bool,
    failed_attempts: u32,
) -> &'static str {
    match state {
        StepState::Parked => "Waiting for approval",
        StepState::Waiting | StepState::Ready | StepState::Leased if awaits_second_probe => {
            "Deleted; verification pending"
        }
        StepState::Ready if failed_attempts == 0 => "Queued",
        StepState::Leased => "In progress",
        StepState::Ready | StepState::Waiting => "Retrying",
        StepState::Done => "Completed",
    }
}

/// Joins names as in `a, b and c`.
fn join_names(names: &[String]) -> String {
    match names {
        [] => "a system".to_owned(),
        [only] => only.clone(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_shared::target_error::FailureReason;

    #[test]
    fn every_failure_code_has_description() {
        let reasons = [
            FailureReason::Unreachable,
            FailureReason::Credentials,
            FailureReason::Missing,
            FailureReason::Identifier,
            FailureReason::Timeout,
            FailureReason::Refused,
            FailureReason::Locked,
            FailureReason::StillThere,
            FailureReason::Protocol,
            FailureReason::InProgress,
        ];
        let codes = reasons.map(FailureReason::as_str);
        let others = [
            "access-unresolved",
            "lease-expired",
            "no-worker",
            "retired",
            "rules-leave-out",
        ];
        for reason in codes.into_iter().chain(others) {
            let problem = describe_blocker(Some("mail"), reason, None).problem;
            assert_ne!(
                problem,
                describe_blocker(Some("mail"), "a new word", None).problem,
                "{reason}"
            );
        }
    }

    #[test]
    fn pending_grant_needs_no_administrator() {
        let remedy = |detail| describe_blocker(Some("shop"), "refused", Some(detail)).remedy;
        assert!(remedy(domicile_requests::model::PENDING_GRANT).contains("resumes by itself"));
        assert_eq!(remedy("GRANT DELETE on the table"), CONTACT_TARGET_ADMIN);
    }

    #[test]
    fn admin_message_states_problem_and_request_count() {
        let blocker = RequestBlocker {
            target: Some("accounts".to_owned()),
            reason: "unreachable".to_owned(),
            detail: Some("accounts-1 refuses connections: start it".to_owned()),
            waiting: TASK_COUNT_LIMIT,
            nearest_deadline: None,
        };
        assert_eq!(
            admin_message(&blocker, "records/consumers", Some("14 Jan 2027")),
            "1,000+ requests blocked in workflow records/consumers (earliest response deadline: 14 Jan 2027): accounts is \
             unreachable. accounts-1 refuses connections: start it. Reason code: unreachable"
        );
        assert_eq!(request_count(1), "1 request");
    }

    #[test]
    fn labels_are_derived_from_names() {
        for (name, expected) in [
            ("customerId", "Customer ID"),
            ("customerID", "Customer ID"),
            ("email", "Email"),
            ("ipAddress", "IP address"),
            ("loyaltyCardNumber", "Loyalty card number"),
            ("productSKU", "Product SKU"),
            ("sha256Email", "Sha256 email"),
            ("number-of-requests", "Number of requests"),
            ("", ""),
        ] {
            assert_eq!(humanize_name(name), expected);
        }
    }

    #[test]
    fn denial_overrides_state_badge() {
        let badge = |status, outcome| {
            let Badge { label, tone } = status_badge(status, outcome);
            (label, tone)
        };
        assert_eq!(
            badge(RequestState::Closed, Disposition::Complied),
            ("Completed", "success")
        );
        assert_eq!(
            badge(RequestState::Closed, Disposition::Refused),
            ("Denied", "danger")
        );
        assert_eq!(
            badge(RequestState::Withdrawn, Disposition::Withdrawn),
            ("Withdrawn", "neutral")
        );
    }

    #[test]
    fn count_at_limit_is_shown_as_lower_bound() {
        let counts = [0, 999, 1_005, 10_000, 20_000].map(|n| capped_count(n, 10_000));
        assert_eq!(counts, ["0", "999", "1,005", "10,000+", "10,000+"]);
    }

    #[test]
    fn joins_names_with_commas_and_conjunction() {
        let names = ["a", "b", "c"].map(str::to_owned);
        assert_eq!(join_names(&names), "a, b and c");
        assert_eq!(join_names(&names[..1]), "a");
    }
}
