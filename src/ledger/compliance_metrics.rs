//! Queries the ledger database for yearly statistics on privacy requests and for the request
//! register, for statutory reports and auditors. The register lists a year's requests with their
//! outcomes. A regime is a privacy law.
//!
//! The results contain no personal data of data subjects. The ledger groups requests by the inputs of
//! their outcomes, and this module computes the outcome of each group.

use std::ops::Range;
use std::time::Duration;

use domicile_api::rights_workflow::Regime;
use domicile_rules::deadlines::regimes::ALL_REGIMES;
use domicile_rules::deadlines::{RegimeRules, calendar_year, compute_deadlines, rules, year_at};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::Value;
use tokio_postgres::types::{ToSql, Type};
use uuid::Uuid;

use super::Ledger;
use super::appeals::APPEALS_GROUP;
use super::error::LedgerError;
use super::json::{decode_error, decode_json};
use super::pool::Query;
use domicile_requests::model::{Channel, PrivacyRequestKind};
use domicile_requests::outcome::{Disposition, OutcomeInputs};

/// Has a long timeout because it reads every request of the year.
const METRICS_QUERY: Query = Query {
    sql: "SELECT desk.compliance_metrics($1, $2, $3)",
    types: &[
        Type::TEXT_ARRAY,
        Type::TIMESTAMPTZ_ARRAY,
        Type::TIMESTAMPTZ_ARRAY,
    ],
    timeout: Duration::from_secs(60),
};
const REGISTER_QUERY: Query = Query {
    sql: "SELECT desk.register($1, $2, $3, $4)",
    types: &[Type::TIMESTAMPTZ, Type::TIMESTAMPTZ, Type::UUID, Type::INT4],
    timeout: Duration::from_secs(10),
};
const SAMPLE_QUERY: Query = Query {
    sql: "SELECT desk.sample($1, $2, $3, $4)",
    types: &[Type::TIMESTAMPTZ, Type::TIMESTAMPTZ, Type::INT8, Type::INT4],
    timeout: Duration::from_secs(60),
};

/// A calendar year. Its start and end depend on the time zone of the law.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReportingYear {
    /// The range for the totals across all laws.
    overall: Range<Timestamp>,
    /// The range under each law, by law ID.
    by_law: Vec<(&'static str, Range<Timestamp>)>,
}

impl ReportingYear {
    /// Creates the year `number` for a workflow with these regimes. The totals use the range of the
    /// first regime. Returns `None` if the year is out of range.
    #[must_use]
    pub fn new(number: i16, regimes: &[Regime]) -> Option<Self> {
        let default_law = first_law(regimes);
        let by_law = ALL_REGIMES
            .iter()
            .map(|law| Some((law.id, calendar_year(law, number)?)));
        Some(Self {
            overall: calendar_year(default_law, number)?,
            by_law: by_law.collect::<Option<_>>()?,
        })
    }
}

/// Returns the current year under the workflow's first regime.
#[must_use]
pub fn current_year(regimes: &[Regime], now: Timestamp) -> i16 {
    year_at(first_law(regimes), now)
}

fn first_law(regimes: &[Regime]) -> &'static RegimeRules {
    regimes
        .first()
        .map_or(ALL_REGIMES[0], |regime| rules(*regime))
}

/// The number of requests that share all attributes by which reports group.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct RequestTally {
    /// The ID of the law, or empty for the totals across all laws.
    pub law: String,
    pub kind: PrivacyRequestKind,
    #[serde(rename = "answer")]
    pub disposition: Disposition,
    /// For refused requests, the serialized [`RefusalReason`](domicile_requests::actions::RefusalReason).
    #[serde(default)]
    pub reason: Option<String>,
    /// The legal sections that were cited for a refusal, or the reasons for retaining data.
    #[serde(default)]
    pub grounds: Vec<String>,
    /// The number of days from receipt to response, rounded up.
    #[serde(default)]
    pub days: Option<u32>,
    /// Whether the response was late, or is still outstanding after the deadline.
    pub late: bool,
    /// The number of requests in this group.
    #[serde(rename = "n")]
    pub requests: u64,
    /// Set for opt-outs that are requests to limit the use of sensitive personal information.
    #[serde(default)]
    pub limit_scope: Option<LimitScope>,
}

/// Whether a request to limit also has other purposes, and therefore also counts as an opt-out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LimitScope {
    Only,
    Combined,
}

/// A row of `desk.compliance_metrics`. Its `late` refers to the earliest deadline among all laws that apply to
/// the requests, and not to the row's own law.
#[derive(Deserialize)]
struct TallyRow {
    #[serde(flatten)]
    tally: RequestTally,
    /// Set only for late requests under several laws.
    timing: Option<Timing>,
}

/// When requests were received and answered. Whole hours suffice, because days begin on the hour
/// under every law.
#[derive(Deserialize)]
struct Timing {
    received: Timestamp,
    answered: Timestamp,
    /// Whether the deadline was extended.
    extended: bool,
}

impl TallyRow {
    /// Recomputes `late` by the deadline of the row's own law.
    fn into_tally(self) -> RequestTally {
        let mut tally = self.tally;
        let law = ALL_REGIMES.iter().find(|law| law.id == tally.law);
        if let (Some(law), Some(timing)) = (law, self.timing) {
            // A law that does not grant this right sets no deadline.
            tally.late =
                compute_deadlines(&[law.regime], tally.kind, timing.received).is_ok_and(|clocks| {
                    let extension = clocks.extension.filter(|_| timing.extended);
                    timing.answered > extension.map_or(clocks.answer_by, |e| e.to)
                });
        }
        tally
    }
}

/// A request in the register.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct RegisterEntry {
    pub id: Uuid,
    pub kind: PrivacyRequestKind,
    /// The applicable laws.
    pub regimes: Vec<String>,
    pub channel: Channel,
    /// The time of receipt, from which the deadlines are computed.
    pub received_at: Timestamp,
    /// The legal deadline, including any extension.
    pub deadline: Timestamp,
    #[serde(default)]
    pub extension_reason: Option<String>,
    #[serde(default)]
    pub closed_at: Option<Timestamp>,
    /// When the final letter was recorded or the export was delivered.
    #[serde(default)]
    pub responded_at: Option<Timestamp>,
    #[serde(rename = "answer")]
    pub disposition: Disposition,
    /// See [`RequestTally::reason`].
    #[serde(default)]
    pub reason: Option<String>,
    /// See [`RequestTally::grounds`].
    #[serde(default)]
    pub grounds: Vec<String>,
    /// See [`RequestTally::days`].
    #[serde(default)]
    pub days: Option<u32>,
    /// See [`RequestTally::late`].
    pub late: bool,
    /// The targets that were searched.
    pub systems: Vec<String>,
    /// For an appeal, the original request.
    #[serde(default)]
    pub appeal_of: Option<Uuid>,
}

/// One page of the request register.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct RegisterPage {
    /// Can be empty even if more pages follow.
    pub entries: Vec<RegisterEntry>,
    /// The cursor for the next page, or `None` on the last page.
    #[serde(default)]
    pub next: Option<Uuid>,
}

impl Ledger {
    /// Returns the request counts of a year, including requests that have since been purged.
    pub async fn compliance_metrics(
        &self,
        year: &ReportingYear,
    ) -> Result<Vec<RequestTally>, LedgerError> {
        let (mut laws, mut starts, mut ends) =
            (vec![""], vec![year.overall.start], vec![year.overall.end]);
        for (law, span) in year
            .by_law
            .iter()
            .chain([&(APPEALS_GROUP, year.overall.clone())])
        {
            laws.push(*law);
            starts.push(span.start);
            ends.push(span.end);
        }
        let params: [&(dyn ToSql + Sync); 3] = [&laws, &starts, &ends];
        let rows: Vec<TallyRow> = self.query_decoded(&METRICS_QUERY, &params).await?;
        Ok(rows.into_iter().map(TallyRow::into_tally).collect())
    }

    /// Scans up to `limit` requests after the ID `after`, and returns those that were received in
    /// the year. Purged requests are not included. Reading all pages yields each request exactly
    /// once.
    pub async fn register_page(
        &self,
        year: &ReportingYear,
        after: Option<Uuid>,
        limit: u16,
    ) -> Result<RegisterPage, LedgerError> {
        let after = after.unwrap_or(Uuid::nil());
        let (start, end) = (year.overall.start, year.overall.end);
        let params: [&(dyn ToSql + Sync); 4] = [&start, &end, &after, &i32::from(limit)];
        self.query_decoded(&REGISTER_QUERY, &params).await
    }

    /// Returns a pseudorandom sample of up to `limit` requests of the year. The same seed selects
    /// the same requests.
    pub async fn sample_register(
        &self,
        year: &ReportingYear,
        seed: u32,
        limit: u16,
    ) -> Result<Vec<RegisterEntry>, LedgerError> {
        let (start, end) = (year.overall.start, year.overall.end);
        let params: [&(dyn ToSql + Sync); 4] = [&start, &end, &i64::from(seed), &i32::from(limit)];
        self.query_decoded(&SAMPLE_QUERY, &params).await
    }

    async fn query_decoded<T: serde::de::DeserializeOwned>(
        &self,
        query: &Query,
        params: &[&(dyn ToSql + Sync)],
    ) -> Result<T, LedgerError> {
        let rows = self.pool.query(query, params).await?;
        let mut response: Value = rows.first().ok_or_else(decode_error)?.try_get(0)?;
        classify_rows(&mut response)?;
        decode_json(response)
    }
}

/// Sets the disposition, reason and grounds of each row that has `outcome_inputs`. The others stand
/// for pending responses, or for requests that an earlier release has classified and purged.
fn classify_rows(response: &mut Value) -> Result<(), LedgerError> {
    let rows = match response {
        Value::Object(page) => page.get_mut("entries"),
        rows => Some(rows),
    };
    let rows = rows
        .and_then(Value::as_array_mut)
        .ok_or_else(decode_error)?;
    for row in rows.iter_mut().filter_map(Value::as_object_mut) {
        if let Some(inputs) = row.remove("outcome_inputs") {
            let outcome = decode_json::<OutcomeInputs>(inputs)?.outcome();
            row.insert(
                "answer".to_owned(),
                serde_json::json!(outcome.disposition()),
            );
            row.insert("reason".to_owned(), outcome.denial_reason().into());
            row.insert("grounds".to_owned(), outcome.grounds().into());
        }
    }
    Ok(())
}
