//! Defines the JSON status of the letters that Domicile emails to a data subject.

use domicile_requests::notices::NoticeView;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::validate::wire_name;

/// A letter that Domicile sends to the data subject by email.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Notice)]
pub struct Notice {
    /// The letter: `receipt` (acknowledgment), `extension` (extension notice), `release` (link to the export) or `answer` (final response
    /// or denial notice).
    #[schema(example = "receipt")]
    pub letter: String,
    /// The state: `queued`, `delayed` (queued for more than four hours), `accepted` (by the SMTP relay), `failed` (you must send the letter
    /// yourself) or `canceled` (you sent the letter yourself, or the request finished first).
    #[schema(example = "accepted")]
    pub state: String,
    /// Why the latest attempt failed: `bounced`, `incomplete`, `no-address`, `too-late`, `deferred`, `relay` or `key-unavailable`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub failure: Option<String>,
    /// The SMTP reply code of that attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub reply_code: Option<u16>,
    /// When the relay accepted the email.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub accepted_at: Option<Timestamp>,
}

impl From<NoticeView> for Notice {
    fn from(view: NoticeView) -> Self {
        Self {
            letter: view.letter,
            state: wire_name(view.state),
            failure: view.failure.map(wire_name),
            reply_code: view.reply_code,
            accepted_at: view.accepted_at,
        }
    }
}
