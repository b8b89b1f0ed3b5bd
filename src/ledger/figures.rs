//! What yearly reports and auditors ask for: numbers of a year, and each of its requests. Nothing of the people who asked.
//!
//! Owns the calls and their answers. Never: decides what came of a request; `functions/figures.sql` does.

use std::ops::Range;
use std::time::Duration;

use domicile_api::rights_workflow::Regime;
use domicile_rules::deadlines::regimes::ALL;
use domicile_rules::deadlines::{Rules, clocks, rules, year, year_of};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::Value;
use tokio_postgres::types::{ToSql, Type};
use uuid::Uuid;

use super::Ledger;
use super::error::LedgerError;
use super::filing::{not_understood, view};
use super::pool::Call;
use crate::model::{Channel, Kind};

/// All that ended within the year is read, and a busy ledger has many.
const FIGURES: Call = Call {
    sql: "SELECT desk.figures($1, $2, $3)",
    types: &[
        Type::TEXT_ARRAY,
        Type::TIMESTAMPTZ_ARRAY,
        Type::TIMESTAMPTZ_ARRAY,
    ],
    limit: Duration::from_secs(60),
};
const REGISTER: Call = Call {
    sql: "SELECT desk.register($1, $2, $3, $4)",
    types: &[Type::TIMESTAMPTZ, Type::TIMESTAMPTZ, Type::UUID, Type::INT4],
    limit: Duration::from_secs(10),
};
const SAMPLE: Call = Call {
    sql: "SELECT desk.sample($1, $2, $3, $4)",
    types: &[Type::TIMESTAMPTZ, Type::TIMESTAMPTZ, Type::INT8, Type::INT4],
    limit: Duration::from_secs(60),
};

/// A calendar year, which begins at another moment under another law.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Year {
    /// For requests under whichever laws.
    all: Range<Timestamp>,
    /// For those under one law.
    each: Vec<(&'static str, Range<Timestamp>)>,
}

impl Year {
    /// A year of a workflow with these laws. For all requests together, it is that of the first one. None: there is no such year.
    #[must_use]
    pub fn new(of: i16, regimes: &[Regime]) -> Option<Self> {
        let first = first(regimes);
        let each = ALL.iter().map(|law| Some((law.id, year(law, of)?)));
        Some(Self {
            all: year(first, of)?,
            each: each.collect::<Option<_>>()?,
        })
    }
}

/// Which year it is for a workflow with these laws.
#[must_use]
pub fn this_year(regimes: &[Regime], now: Timestamp) -> i16 {
    year_of(first(regimes), now)
}

fn first(regimes: &[Regime]) -> &'static Rules {
    regimes.first().map_or(ALL[0], |first| rules(*first))
}

/// What came of a request, as yearly reports count it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Answered {
    /// It was complied with in whole.
    Whole,
    /// Some of it is kept: a law asks for that, or the workflow's rules leave it out knowingly.
    Part,
    /// There was nothing of the person.
    Nothing,
    /// It was refused.
    Refused,
    /// The person took it back.
    Withdrawn,
    /// Its key was lost, or nobody fetched the copy: it has ended without an answer.
    Lapsed,
    /// The person was filed anew, and that request counts.
    Again,
    /// It is open, or its final response is pending.
    Open,
}

/// So many requests that have everything in common that reports tell apart.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Tally {
    /// Under this law; empty: under whichever.
    pub law: String,
    /// What was asked for.
    pub kind: Kind,
    /// What came of it.
    pub answer: Answered,
    /// Why it was refused: a word of [`RefusalReason`](crate::acts::RefusalReason).
    #[serde(default)]
    pub reason: Option<String>,
    /// By which sections it was refused, or why something is kept.
    #[serde(default)]
    pub grounds: Vec<String>,
    /// Within how many days it ended.
    #[serde(default)]
    pub days: Option<u32>,
    /// Whether that was after its legal date; or that is over, and it is still open.
    pub late: bool,
    /// How many.
    #[serde(rename = "n")]
    pub requests: u64,
}

/// A row of `desk.figures`, in which `late` refers to the earliest deadline among all laws of the requests.
#[derive(Deserialize)]
struct TallyRow {
    #[serde(flatten)]
    tally: Tally,
    /// Set only for late requests under several laws.
    timing: Option<Timing>,
}

/// When requests were received and answered. Whole hours suffice, because days begin on the hour under every law.
#[derive(Deserialize)]
struct Timing {
    received: Timestamp,
    answered: Timestamp,
    extended: bool,
}

impl TallyRow {
    /// Recomputes `late` by the deadline of the row's own law.
    fn into_tally(self) -> Tally {
        let mut tally = self.tally;
        let law = ALL.iter().find(|law| law.id == tally.law);
        if let (Some(law), Some(timing)) = (law, self.timing) {
            // A law that does not grant this right sets no deadline.
            tally.late = clocks(&[law.regime], tally.kind, timing.received).is_ok_and(|clocks| {
                let extension = clocks.extension.filter(|_| timing.extended);
                timing.answered > extension.map_or(clocks.answer_by, |e| e.to)
            });
        }
        tally
    }
}

/// A request in the register.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Registered {
    /// Its id.
    pub id: Uuid,
    /// What is asked for.
    pub kind: Kind,
    /// Under which laws.
    pub regimes: Vec<String>,
    /// How it came.
    pub channel: Channel,
    /// When the clocks began.
    pub received_at: Timestamp,
    /// The legal deadline as it stands.
    pub deadline: Timestamp,
    /// Why it was extended.
    #[serde(default)]
    pub extension_reason: Option<String>,
    /// When it ended.
    #[serde(default)]
    pub closed_at: Option<Timestamp>,
    /// When the final letter was recorded or the export was delivered.
    #[serde(default)]
    pub responded_at: Option<Timestamp>,
    /// What came of it.
    pub answer: Answered,
    /// As in [`Tally`], and so are these three.
    #[serde(default)]
    pub reason: Option<String>,
    /// By which sections it was refused, or why something is kept.
    #[serde(default)]
    pub grounds: Vec<String>,
    /// Within how many days it ended.
    #[serde(default)]
    pub days: Option<u32>,
    /// Whether that was after its legal date; or that is over, and it is still open.
    pub late: bool,
    /// Which targets were searched.
    pub systems: Vec<String>,
}

/// A part of the register.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct RegisterPart {
    /// The requests of it; none says nothing about whether there are more.
    pub entries: Vec<Registered>,
    /// Where the next part begins. None: that was all.
    #[serde(default)]
    pub next: Option<Uuid>,
}

impl Ledger {
    /// How many requests of a year there are, and what came of them. Those count, too, whose records are deleted.
    ///
    /// # Errors
    /// See [`LedgerError`].
    pub async fn figures(&self, year: &Year) -> Result<Vec<Tally>, LedgerError> {
        let (mut laws, mut begins, mut ends) = (vec![""], vec![year.all.start], vec![year.all.end]);
        for (law, span) in &year.each {
            laws.push(*law);
            begins.push(span.start);
            ends.push(span.end);
        }
        let of: [&(dyn ToSql + Sync); 3] = [&laws, &begins, &ends];
        let rows: Vec<TallyRow> = self.reported(&FIGURES, &of).await?;
        Ok(rows.into_iter().map(TallyRow::into_tally).collect())
    }

    /// The requests of a year whose records are there, after this one, from so many that are looked at. Whoever reads part after part has
    /// each of them once.
    ///
    /// # Errors
    /// See [`LedgerError`].
    pub async fn register(
        &self,
        year: &Year,
        after: Option<Uuid>,
        most: u16,
    ) -> Result<RegisterPart, LedgerError> {
        let after = after.unwrap_or(Uuid::nil());
        let (begin, end) = (year.all.start, year.all.end);
        let of: [&(dyn ToSql + Sync); 4] = [&begin, &end, &after, &i32::from(most)];
        self.reported(&REGISTER, &of).await
    }

    /// So many of them at random: the same ones for the same number.
    ///
    /// # Errors
    /// See [`LedgerError`].
    pub async fn sample(
        &self,
        year: &Year,
        seed: u32,
        most: u16,
    ) -> Result<Vec<Registered>, LedgerError> {
        let (begin, end) = (year.all.start, year.all.end);
        let of: [&(dyn ToSql + Sync); 4] = [&begin, &end, &i64::from(seed), &i32::from(most)];
        self.reported(&SAMPLE, &of).await
    }

    async fn reported<T: serde::de::DeserializeOwned>(
        &self,
        call: &Call,
        of: &[&(dyn ToSql + Sync)],
    ) -> Result<T, LedgerError> {
        let rows = self.pool.rows(call, of).await?;
        let said: Value = rows.first().ok_or_else(not_understood)?.try_get(0)?;
        view(said)
    }
}
