//! Defines the recipient and the delivery status of a notice: a letter that is sent to a data
//! subject by email.

use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::actions::Letter;

/// The unique argument in which workers pass a letter's `Message-ID` to SendGrid, which returns it
/// as a field of the letter's events.
pub const SENDGRID_MESSAGE_ID_ARGUMENT: &str = "domicile_message_id";

/// Returns the `Message-ID` of a letter, which is the same for every attempt to send it. Only a download
/// link gets a new one, because staff can send it again, and mail providers hide repeated IDs.
#[must_use]
pub fn format_message_id(request_id: Uuid, letter: Letter, now: Timestamp, domain: &str) -> String {
    match letter {
        Letter::Release => format!("<{request_id}.release.{}@{domain}>", now.as_millisecond()),
        _ => format!("<{request_id}.{}@{domain}>", letter.notice_name()),
    }
}

/// Reverses [`format_message_id`]. Ignores the domain, because the sender may have changed since.
#[must_use]
pub fn parse_message_id(text: &str) -> Option<(Uuid, Letter)> {
    let (local_part, _) = text.trim().trim_start_matches('<').split_once('@')?;
    let mut parts = local_part.split('.');
    let (request_id, name) = parts.next().zip(parts.next())?;
    let mut letters = [
        Letter::Receipt,
        Letter::Extension,
        Letter::Release,
        Letter::Answer,
    ]
    .into_iter();
    request_id
        .parse()
        .ok()
        .zip(letters.find(|letter| letter.notice_name() == name))
}

/// An email address that is safe to use in an SMTP command and in a header. `Debug` redacts it.
#[derive(Clone, PartialEq, Eq)]
pub struct Recipient(String);

impl Recipient {
    /// The identifier name under which the address is encrypted.
    pub const IDENTIFIER: &'static str = "contact";

    /// Accepts one plain ASCII address, and does not normalize it. Rejects display names, quoting,
    /// IP addresses, and the `%` and `!` with which a sender can make a relay forward mail elsewhere.
    #[must_use]
    pub fn parse(address: &str) -> Option<Self> {
        let (mailbox, domain) = address.split_once('@')?;
        let consists_of = |text: &str, symbols: &str| {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || symbols.contains(c);
            !text.is_empty() && text.chars().all(is_allowed)
        };
        let is_label = |label: &str| {
            consists_of(label, "-") && label.len() <= 63 && label.trim_matches('-') == label
        };
        let (_, top_level) = domain.rsplit_once('.')?;
        let is_valid = address.len() <= 254
            && mailbox.len() <= 64
            && mailbox
                .split('.')
                .all(|atom| consists_of(atom, "#$&'*+-/=^_{}~"))
            && domain.split('.').all(is_label)
            && top_level.starts_with(|c: char| c.is_ascii_alphabetic());
        is_valid.then(|| Self(address.to_owned()))
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Recipient(..)")
    }
}

/// The delivery status of one letter.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct NoticeView {
    /// `receipt`, `extension`, `release` or `answer`, which also stands for a denial notice.
    pub letter: String,
    pub state: NoticeState,
    /// Why the latest attempt failed.
    pub failure: Option<NoticeFailure>,
    pub reply_code: Option<u16>,
    pub accepted_at: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NoticeState {
    Queued,
    /// Queued for more than four hours. Staff have a task, and workers keep trying.
    Delayed,
    /// Accepted by the relay, which does not prove delivery.
    Accepted,
    /// Staff must send the letter.
    Failed,
    /// Staff have sent the letter, or the request closed first.
    Canceled,
}

/// The reason why a letter was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum NoticeFailure {
    #[error("the mail server rejected the recipient's address")]
    Bounced,
    #[error("the letter lacks a reason or other details that staff must add")]
    Incomplete,
    #[error("the contact address has expired or is unusable")]
    NoAddress,
    #[error("the response deadline has passed")]
    TooLate,
    #[error("the mail server deferred the message")]
    Deferred,
    #[error("the worker lacks the request's encryption key")]
    KeyUnavailable,
    /// Also stands for the reasons of newer releases.
    #[error("the mail server is unavailable, or the email settings are wrong")]
    #[serde(other)]
    Relay,
}

impl NoticeFailure {
    /// Returns whether another attempt would fail too, whatever the administrator changes.
    #[must_use]
    pub fn is_permanent(self) -> bool {
        !matches!(self, Self::Deferred | Self::KeyUnavailable | Self::Relay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recipient_is_exactly_one_plain_address() {
        for address in ["Ada.O'Neil+x@Mail.example", "a@xn--bcher-kva.example"] {
            assert_eq!(Recipient::parse(address).unwrap().as_str(), address);
        }
        for address in [
            "a@b.example\r\nBcc: c.example",
            "a@b.example,c@d.example",
            "Ada <a@b.example>",
            "a%c.example@b.example",
            "=?utf-8?q?x?=@b.example",
            "\u{212a}@b.example",
            "a..b@b.example",
            "a@-b.example",
            "a@192.0.2.1",
            "a@localhost",
            &format!("{}@b.example", "a".repeat(65)),
        ] {
            assert_eq!(Recipient::parse(address), None, "{address}");
        }
    }
}
