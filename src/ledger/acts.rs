//! What people do with requests, and what the record says of it.
//!
//! Owns the acts, and how they are written. Never: decides whether one is possible; `functions/acts.sql` does, and writes the record in
//! the same transaction.

use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio_postgres::types::{ToSql, Type};
use uuid::Uuid;

use super::Ledger;
use super::error::LedgerError;
use super::filing::{not_understood, view, word};
use super::pool::Call;
use super::types::Changed;
use crate::model::State;

const ACT: Call = Call {
    sql: "SELECT to_jsonb(gateway.act($1, $2, $3))",
    types: &[Type::UUID, Type::TEXT, Type::JSONB],
    limit: Duration::from_secs(5),
};
const ACT_TRACKED: Call = Call {
    sql: "SELECT to_jsonb(gateway.act_tracked($1, $2, $3))",
    ..ACT
};
const ACT_ON_SEEN: Call = Call {
    sql: "SELECT desk.act($1, $2, $3, $4, $5)",
    types: &[Type::UUID, Type::TEXT, Type::JSONB, Type::TEXT, Type::INT8],
    limit: Duration::from_secs(5),
};

const ACT_ON_SEVERAL: Call = Call {
    sql: "SELECT desk.act_on_several($1, $2, $3, $4)",
    types: &[Type::UUID_ARRAY, Type::TEXT, Type::JSONB, Type::TEXT],
    limit: Duration::from_secs(10),
};

/// What somebody does with a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "act", content = "details", rename_all = "kebab-case")]
pub enum Act {
    /// The person is who they say they are: it is carried out. Too late once it has ended in another way.
    Approve,
    /// It isn't carried out. Possible for as long as [`Act::Withdraw`] is.
    Refuse(Refusal),
    /// The person takes it back. Too late once one of its steps is done, settles, or is in a worker's hands: what is erased can't be
    /// taken back, and the record must not say that it was.
    Withdraw,
    /// Extends the legal deadline, once. An error if it isn't later than that (`DR002`), or why is no word (`23514`).
    Extend {
        /// Until when.
        to: Timestamp,
        /// Why: a word, not a text, which could be about the person. At most 64 lower-case letters, digits and `-`.
        reason: String,
    },
    /// Tries at once what has failed; a request under which nobody was found is carried out anew. [`Changed::Already`]: nothing waits for
    /// another try. Too late once it has ended, and too early before its approval.
    Retry,
    /// Ends what waits for a person, who has done it: looked for somebody who was found nowhere; handed an archive over; or carried out
    /// what no worker does. Too late if it waits for nobody, or the outcome is missing.
    Close {
        /// What came of what no worker does: `done`, `refused` or `nobody-found`. Anything else is an error (`DR006`).
        #[serde(default, skip_serializing_if = "Option::is_none")]
        outcome: Option<String>,
    },
    /// Ends the steps that fail for want of an identifier: the person was filed anew with it. Too late if none fails for that.
    Supersede,
    /// Has the copy of a person's data. To be said before it is given to anybody.
    Fetch,
    /// Has written to the person. Also once the request has ended.
    Letter {
        /// What.
        letter: Letter,
    },
}

/// What people are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Letter {
    /// That their request has arrived.
    Receipt,
    /// That it takes longer.
    Extension,
    /// That it is refused.
    Refusal,
    /// What came of it.
    Answer,
}

/// Why a request isn't carried out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// In a word that is counted.
    pub reason: RefusalReason,
    /// Which section of a law permits it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub section: Option<String>,
}

/// Why a request isn't carried out, as yearly reports count it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RefusalReason {
    /// Nobody can make sure that the person is who they say they are.
    NotVerifiable,
    /// They aren't.
    NotThePerson,
    /// A law permits it.
    Exempt,
    /// Something else.
    Other,
}

/// Whether this can be a section of a law, such as `Civ. Code 1798.105(d)(8)`. A sentence, which could be about a person, is none.
#[must_use]
pub fn is_section(text: &str) -> bool {
    let usual = |c: char| c.is_alphanumeric() || " .,()§-:/".contains(c);
    (1..=40).contains(&text.chars().count())
        && text.chars().all(usual)
        && text.chars().any(|c| c.is_ascii_digit())
}

/// An entry of the record, as far as it is shown.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Deed {
    /// When, by the ledger's clock.
    pub at: Timestamp,
    /// Who. None: a program of an earlier release, which didn't say.
    #[serde(default)]
    pub by: Option<String>,
    /// What, in a word: that of an [`Act`], or one that this version doesn't know.
    pub act: String,
    /// What belongs to it.
    #[serde(default)]
    pub details: Value,
}

/// How somebody saw a request who does something with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seen {
    /// In this state.
    pub state: State,
    /// After this entry of the record; 0: none.
    pub entry: i64,
}

/// What came of an act on a request that was seen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Acted {
    /// As without having seen it.
    Changed(Changed),
    /// Nothing was done, since the request isn't as it was seen: somebody did this last; or nobody, and it went on by itself.
    Moved(Option<Deed>),
}

/// What came of an act on several requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Several {
    /// With how many it is done.
    pub changed: u32,
    /// How many somebody else must approve, since who asks has filed them.
    #[serde(default)]
    pub own: u32,
    /// How many were left alone, since they aren't any more as they were seen.
    pub others: u32,
}

impl Ledger {
    /// Does something with a request, for somebody who may. It is in the record, and on the quorum, when this returns.
    ///
    /// # Errors
    /// See [`LedgerError`], and the act.
    pub async fn act(&self, id: Uuid, who: &str, act: &Act) -> Result<Changed, LedgerError> {
        let answer = self.answer(&ACT, &[&id, &who, &deed(act)?]).await?;
        changed(answer.as_str())
    }

    /// Like [`Self::act`], at the gateway of a workflow with a desk. Enables response tracking first.
    ///
    /// # Errors
    /// As [`Self::act`].
    pub async fn act_tracked(
        &self,
        id: Uuid,
        who: &str,
        act: &Act,
    ) -> Result<Changed, LedgerError> {
        let answer = self.answer(&ACT_TRACKED, &[&id, &who, &deed(act)?]).await?;
        changed(answer.as_str())
    }

    /// The same at a desk, where it is done only if the request is as somebody saw it. What is sent twice is done once.
    ///
    /// # Errors
    /// As [`Self::act`].
    pub async fn act_on_seen(
        &self,
        id: Uuid,
        who: &str,
        act: &Act,
        seen: Seen,
    ) -> Result<Acted, LedgerError> {
        let of: [&(dyn ToSql + Sync); 5] =
            [&id, &who, &deed(act)?, &word(&seen.state), &seen.entry];
        let answer = self.answer(&ACT_ON_SEEN, &of).await?;
        match answer.get("answer").and_then(Value::as_str) {
            Some("moved") => {
                let deed = answer.get("deed").cloned();
                Ok(Acted::Moved(deed.map(view).transpose()?))
            }
            other => changed(other).map(Acted::Changed),
        }
    }

    /// The same with several requests that were seen in one state, all or none.
    ///
    /// # Errors
    /// As [`Self::act`].
    pub async fn act_on_several(
        &self,
        ids: &[Uuid],
        who: &str,
        act: &Act,
        seen: State,
    ) -> Result<Several, LedgerError> {
        let of: [&(dyn ToSql + Sync); 4] = [&ids, &who, &deed(act)?, &word(&seen)];
        view(self.answer(&ACT_ON_SEVERAL, &of).await?)
    }

    async fn answer(&self, call: &Call, of: &[&(dyn ToSql + Sync)]) -> Result<Value, LedgerError> {
        let rows = self.pool.rows(call, of).await?;
        let row = rows.first().ok_or_else(not_understood)?;
        Ok(row.try_get(0)?)
    }
}

fn deed(act: &Act) -> Result<Value, LedgerError> {
    serde_json::to_value(act).map_err(|_| not_understood())
}

fn changed(said: Option<&str>) -> Result<Changed, LedgerError> {
    match said {
        Some("changed") => Ok(Changed::Yes),
        Some("already") => Ok(Changed::Already),
        Some("too-late") => Ok(Changed::TooLate),
        Some("unknown") => Ok(Changed::Unknown),
        Some("own") => Ok(Changed::Own),
        _ => Err(not_understood()),
    }
}
