//! Verifies an exported audit log offline: every text, hash link, sequence number and signature.
//!
//! The file is processed line by line, and an error names the first entry that fails. The file's
//! claims about itself are checked, never trusted.

use jiff::{SignedDuration, Timestamp};
use serde::Deserialize as _;
use serde_json::Value;

use super::file::{Begin, End, Entry, FORMAT, Signature};
use super::{BEGINNING, Checkpoint, Loss, PAYLOAD_TYPE, digest, linked, months_before};
use crate::drill::reports::trusted;
use crate::residency::attestation::chain::{Broken, KnownElsewhere};

/// Allows for clock and calendar differences between the ledger, which purges texts, and the
/// verifier.
const SLACK: SignedDuration = SignedDuration::from_hours(48);

/// A checkpoint and the ID of the key that signed it.
type Signed = (Checkpoint, String);

/// Verifies an exported audit log incrementally.
pub struct Check<'a> {
    known: &'a KnownElsewhere,
    begin: Begin,
    /// The number of lines read after the header.
    lines: usize,
    hash: String,
    entries: u64,
    /// The timestamps of the first and the latest entry.
    times: Option<(Timestamp, Timestamp)>,
    /// The number and timestamp of each entry whose text was purged.
    gone: Vec<(u64, Timestamp)>,
    signed: Option<Signed>,
    /// The number of the entry with the hash `anchors.since`, which was the newest at an earlier
    /// verification.
    since: Option<u64>,
    /// Whether the entry with the hash `anchors.head` has been seen.
    has_head: bool,
    end: Option<End>,
}

/// The summary of an audit log that passed verification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedRecord {
    pub entries: u64,
    /// The timestamps of the first and the last entry.
    pub times: (Timestamp, Timestamp),
    /// The number of entries whose text was purged.
    pub gone: usize,
    /// The latest checkpoint.
    pub signed: Checkpoint,
    pub key: String,
}

impl<'a> Check<'a> {
    /// Starts verification with the file's first line. Fails if that line is not a supported audit
    /// log header.
    pub fn begin(line: &str, known: &'a KnownElsewhere) -> Result<Self, Broken> {
        let begin: Begin = serde_json::from_str(line)
            .map_err(|e| Broken::File(format!("failed to parse the header line of the audit log, which may have been modified: {e}")))?;
        if begin.format != FORMAT {
            return Err(Broken::File(format!(
                "unsupported file format: expected {FORMAT}"
            )));
        }
        Ok(Self {
            known,
            begin,
            lines: 0,
            hash: BEGINNING.to_owned(),
            entries: 0,
            times: None,
            gone: Vec::new(),
            signed: None,
            since: None,
            has_head: false,
            end: None,
        })
    }

    /// Verifies the next line, which is either an entry or the trailer.
    pub fn line(&mut self, line: &str) -> Result<(), Broken> {
        self.lines += 1;
        if self.end.is_some() {
            return Err(Broken::File(
                "the file contains data after the end marker of the audit log".to_owned(),
            ));
        }
        if let Ok(end) = serde_json::from_str(line) {
            self.end = Some(end);
            return Ok(());
        }
        let broken = |claims: String, why: String| Broken::Entry {
            index: self.lines,
            claims,
            why,
        };
        let entry: Entry = serde_json::from_str(line).map_err(|e| {
            broken(
                "unknown".to_owned(),
                format!("failed to parse the entry, which may have been modified: {e}"),
            )
        })?;
        let (at, signed) = self
            .look(&entry)
            .map_err(|why| broken(entry.number.to_string(), why))?;
        self.times = Some((self.times.map_or(at, |(first, _)| first), at));
        if entry.text.is_none() {
            self.gone.push((entry.number, at));
        }
        if signed.is_some() {
            self.signed = signed;
        }
        if self.known.since.as_ref() == Some(&entry.hash) {
            self.since = Some(entry.number);
        }
        self.has_head |= self.known.head.as_ref() == Some(&entry.hash);
        (self.entries, self.hash) = (entry.number, entry.hash);
        Ok(())
    }

    /// Verifies an entry against the previous one. Returns its timestamp and, if it is signed, its
    /// checkpoint.
    fn look(&self, entry: &Entry) -> Result<(Timestamp, Option<Signed>), String> {
        let due = self.entries.saturating_add(1);
        if entry.number != due {
            return Err(format!(
                "expected entry {due}: entries are missing, duplicated or out of order"
            ));
        }
        let text = entry.text.as_ref();
        if text.is_some_and(|text| digest(text) != entry.digest) {
            return Err(
                "the entry's text does not match its digest, so one of them was modified"
                    .to_owned(),
            );
        }
        if linked(&self.hash, &entry.at, &entry.digest) != entry.hash {
            let why = "the hash chain is broken: the previous entry, or the time, digest or hash of this entry, was modified";
            return Err(why.to_owned());
        }
        let signature = entry.signature.as_ref();
        let signed = signature.map(|signature| self.open(entry, signature));
        let signed = signed
            .transpose()
            .map_err(|why| format!("failed to verify the signature: {why}"))?;
        let at = entry.at.parse();
        Ok((
            at.map_err(|_| "the entry's time is not a valid timestamp".to_owned())?,
            signed,
        ))
    }

    /// Verifies an entry's signature, and returns the checkpoint and the key ID.
    fn open(&self, entry: &Entry, signature: &Value) -> Result<Signed, String> {
        let signature = Signature::deserialize(signature).map_err(|e| e.to_string())?;
        let key = signature.key.open().map_err(|e| e.to_string())?;
        let said: Checkpoint = signature
            .envelope
            .open_as(PAYLOAD_TYPE, &key)
            .map_err(|e| e.to_string())?;
        let last = self.signed.as_ref();
        let keyid = &signature.key.keyid;
        trusted(keyid, last.map(|(_, key)| key.as_str()), self.known)?;
        if (&said.namespace, &said.workflow) != (&self.begin.namespace, &self.begin.workflow) {
            return Err(format!(
                "the signature belongs to the audit log of workflow {}/{}",
                said.namespace, said.workflow
            ));
        }
        let before = last.map_or(0, |(last, _)| last.number);
        if (said.number, &said.hash) != (entry.number, &entry.hash) {
            return Err(format!(
                "the signature does not match this entry. One of entries {} to {} was modified, and the hashes after it were recomputed",
                before.saturating_add(1),
                entry.number
            ));
        }
        let missing = said
            .before
            .filter(|due| *due != before && !self.is_gone(*due));
        match missing {
            Some(missing) => Err(format!(
                "the previous signature, on entry {missing}, is missing"
            )),
            None => Ok((said, keyid.clone())),
        }
    }

    /// Returns whether an entry's text was purged, which also removes its signature.
    fn is_gone(&self, number: u64) -> bool {
        let found = self.gone.binary_search_by_key(&number, |(gone, _)| *gone);
        found.is_ok()
    }

    /// Runs the checks that need the whole file. `now` is used to check the retention period.
    pub fn end(self, now: Timestamp) -> Result<CheckedRecord, Broken> {
        let broken = |why: String| Err(Broken::File(why));
        let Some(end) = self.end else {
            return broken(format!(
                "the file is truncated after entry {}: download the audit log again",
                self.entries
            ));
        };
        let Some(times) = self.times else {
            return broken("the audit log contains no entries".to_owned());
        };
        if end.entries != self.entries {
            return broken(format!(
                "the file ends with entry {}, but its end marker declares {} entries: entries are missing at the end",
                self.entries, end.entries
            ));
        }
        let Some((signed, key)) = self.signed else {
            return broken("the audit log has no signed entry. The operator normally signs new entries within two minutes: download the \
                 audit log again, and check the operator's logs if it is still unsigned".to_owned());
        };
        if end.signed != signed.number {
            return broken(format!("the signature of entry {} is missing", end.signed));
        }
        let since = self.since;
        let unseen = |loss: &&Loss| since.is_none_or(|since| since < loss.goes_on);
        if let Some(loss) = signed.losses.iter().find(unseen) {
            return broken(format!(
                "entry {} with hash {}, signed at {}, is no longer in the audit log: entries were modified or removed, or the ledger was \
                 restored without its latest entries. The audit log resumed from entry {}. After you have established the cause, \
                 acknowledge the gap with --since {}",
                loss.number, loss.hash, loss.signed_at, loss.goes_on, signed.hash
            ));
        }
        for (known, found) in [
            (&self.known.since, since.is_some()),
            (&self.known.head, self.has_head),
        ] {
            if let Some(hash) = known.as_ref().filter(|_| !found) {
                return broken(format!(
                    "the file has no entry with hash {hash}: entries are missing at the end, or the file is a different audit log"
                ));
            }
        }
        let permitted = signed.gone_before.max(months_before(now, signed.months));
        let early = |at: Timestamp| at.duration_since(permitted) > SLACK;
        if let Some((number, at)) = self.gone.iter().find(|(_, at)| early(*at)) {
            return broken(format!(
                "the text of entry {number}, written at {at}, was removed before the end of the retention period of {} months",
                signed.months
            ));
        }
        Ok(CheckedRecord {
            entries: self.entries,
            times,
            gone: self.gone.len(),
            signed,
            key,
        })
    }
}
