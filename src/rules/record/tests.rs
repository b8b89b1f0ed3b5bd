//! Tests the signing and verification of the audit log.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use jiff::ToSpan as _;
use proptest::prelude::*;

use super::check::{Check, CheckedRecord};
use super::file::{Begin, End, Entry, Signature, line};
use super::*;
use crate::residency::attestation::chain::{Broken, KnownElsewhere};
use crate::residency::attestation::seal::{NamedKey, SigningKey};

const OWNER: Owner<'static> = Owner {
    namespace: "records",
    workflow: "consumers",
    months: 24,
};

fn now() -> Timestamp {
    "2026-12-24T09:00:00Z".parse().unwrap()
}

/// An in-memory audit log, with the operator's last checkpoint.
#[derive(Clone, Default)]
struct Ledger {
    entries: Vec<Entry>,
    signed: Option<Checkpoint>,
}

impl Ledger {
    /// Creates a log in which every third entry and the last entry are signed.
    fn of(entries: u64) -> Self {
        let mut ledger = Self::default();
        for n in 1..=entries {
            ledger.write(&format!("{{\"act\": \"approve\", \"n\": {n}}}"));
            if n % 3 == 0 || n == entries {
                ledger.sign();
            }
        }
        ledger
    }

    fn write(&mut self, text: &str) {
        let number = u64::try_from(self.entries.len()).unwrap() + 1;
        let at = now() - 3.hours() + i64::try_from(number).unwrap().seconds();
        let before = self.entries.last().map_or(BEGINNING, |e| &e.hash);
        let (at, digest) = (format!("{at:.6}"), digest(text));
        self.entries.push(Entry {
            number,
            hash: linked(before, &at, &digest),
            at,
            digest,
            text: Some(text.to_owned()),
            signature: None,
        });
    }

    fn head(&self) -> Head {
        let place = |e: &Entry| Place {
            number: e.number,
            hash: e.hash.clone(),
        };
        let signed = self.signed.as_ref().map_or(0, |s| s.number);
        let at = self.entries.iter().find(|e| e.number == signed);
        Head {
            newest: self.entries.last().map(place),
            signed: at.map(|e| SignedPlace {
                hash: e.hash.clone(),
                signature: None,
            }),
        }
    }

    /// Signs a checkpoint as the operator does. Returns `false` if there was nothing new to sign.
    fn sign(&mut self) -> bool {
        let Some(next) = next(self.signed.as_ref(), &self.head(), OWNER, now()) else {
            return false;
        };
        let key = SigningKey::of_seed(1);
        let signature = Signature {
            key: NamedKey::from(&key.public()),
            envelope: key.sign_as(PAYLOAD_TYPE, &next).unwrap(),
        };
        let signature = serde_json::to_value(signature).unwrap();
        self.entries.last_mut().unwrap().signature = Some(signature);
        self.signed = Some(next);
        true
    }

    fn file(&self) -> String {
        let mut text = line(&Begin::of(OWNER.namespace, OWNER.workflow)).unwrap();
        let mut end = End::default();
        for entry in &self.entries {
            end.count(entry);
            text += &line(entry).unwrap();
        }
        text + &line(&end).unwrap()
    }

    /// Recomputes the hash chain after a modification, as an attacker could.
    fn link_again(&mut self) {
        let mut before = BEGINNING.to_owned();
        for entry in &mut self.entries {
            if let Some(text) = &entry.text {
                entry.digest = digest(text);
            }
            entry.hash = linked(&before, &entry.at, &entry.digest);
            before.clone_from(&entry.hash);
        }
    }
}

fn check(file: &str, known: &KnownElsewhere) -> Result<CheckedRecord, Broken> {
    let mut lines = file.lines();
    let mut check = Check::begin(lines.next().unwrap_or_default(), known)?;
    for line in lines {
        check.line(line)?;
    }
    check.end(now())
}

fn refused(file: &str) -> String {
    let refused = check(file, &KnownElsewhere::default());
    refused.expect_err("it was changed").to_string()
}

#[test]
fn a_record_holds_as_it_grows() {
    let mut ledger = Ledger::of(10);
    let known = KnownElsewhere {
        keys: BTreeSet::from([SigningKey::of_seed(1).public().id()]),
        since: Some(ledger.entries[3].hash.clone()),
        head: Some(ledger.entries[9].hash.clone()),
    };
    assert!(!ledger.sign(), "nothing is new");
    ledger.write("not signed yet");
    let checked = check(&ledger.file(), &known).unwrap();
    assert_eq!((checked.entries, checked.signed.number), (11, 10));
    assert_eq!(checked.signed.before, Some(9));
    let strange = KnownElsewhere {
        keys: BTreeSet::from([SigningKey::of_seed(2).public().id()]),
        ..known
    };
    let refused = check(&ledger.file(), &strange).unwrap_err().to_string();
    assert!(
        refused.contains("not one of the keys passed with --key"),
        "{refused}"
    );
}

#[test]
fn the_first_entry_is_named_that_does_not_hold() {
    let whole = Ledger::of(12);
    let mut cases: Vec<(&str, Ledger, &str)> = Vec::new();
    let mut case = |what, words, change: &dyn Fn(&mut Vec<Entry>)| {
        let mut changed = whole.clone();
        change(&mut changed.entries);
        cases.push((what, changed, words));
    };
    case("changed", "entry 5 of", &|e| e[4].text = Some("{}".into()));
    case(
        "left out",
        "entry 5 of the file (declared sequence number: 6)",
        &|e| {
            e.remove(4);
        },
    );
    case(
        "doubled",
        "entry 6 of the file (declared sequence number: 5)",
        &|e| {
            e.insert(5, e[4].clone());
        },
    );
    case(
        "moved",
        "entry 5 of the file (declared sequence number: 6)",
        &|e| e.swap(4, 5),
    );
    case("another time", "entry 5 of", &|e| e[4].at = e[3].at.clone());
    case(
        "a text that is gone too early",
        "the text of entry 5",
        &|e| {
            e[4].text = None;
        },
    );
    case(
        "a signature",
        "the previous signature, on entry 6, is missing",
        &|e| {
            e[5].signature = None;
        },
    );
    for (what, changed, words) in cases {
        let said = refused(&changed.file());
        assert!(said.contains(words), "{what}: {said}");
    }
    let file = whole.file();
    let cut: Vec<&str> = file.lines().take(9).collect();
    assert!(refused(&cut.join("\n")).contains("truncated after entry 8"));
}

#[test]
fn who_knows_how_to_hash_cannot_sign() {
    let mut changed = Ledger::of(12);
    changed.entries[4].text = Some("{}".into());
    changed.link_again();
    let said = refused(&changed.file());
    assert!(
        said.contains("One of entries 4 to 6 was modified"),
        "{said}"
    );
    // Signing again does not hide the modification.
    changed.write("{}");
    assert!(changed.sign());
    for entry in &mut changed.entries[..12] {
        entry.signature = None;
    }
    assert!(refused(&changed.file()).contains("entry 12 with hash"));
}

#[test]
fn a_ledger_that_was_restored_without_its_end_goes_on_and_says_so() {
    let mut ledger = Ledger::of(12);
    ledger.entries.truncate(10);
    assert!(ledger.sign());
    ledger.write("since then");
    assert!(ledger.sign());
    let said = refused(&ledger.file());
    assert!(said.contains("entry 12 with hash"), "{said}");
    let head = &ledger.signed.as_ref().unwrap().hash;
    assert!(said.ends_with(&format!("--since {head}")), "{said}");
    let known = KnownElsewhere {
        since: Some(head.clone()),
        ..KnownElsewhere::default()
    };
    assert_eq!(check(&ledger.file(), &known).unwrap().entries, 11);
}

#[test]
fn texts_go_when_they_were_kept_for_long_enough() {
    let mut ledger = Ledger::of(6);
    let forget = |ledger: &mut Ledger, months: i32| {
        let mut old = ledger.clone();
        for entry in &mut old.entries[..2] {
            let at = now().to_zoned(TimeZone::UTC) - months.months();
            entry.at = format!("{:.6}", at.timestamp());
            entry.text = None;
        }
        for entry in &mut old.entries {
            entry.signature = None;
        }
        old.link_again();
        old.signed = None;
        old.sign();
        old
    };
    let old = forget(&mut ledger, 25);
    let checked = check(&old.file(), &KnownElsewhere::default()).unwrap();
    assert_eq!(checked.gone, 2);
    assert!(refused(&forget(&mut ledger, 23).file()).contains("the text of entry 1"));
    // Texts purged under a shorter retention period remain acceptable after it is increased.
    let shorter = Owner {
        months: 12,
        ..OWNER
    };
    let first = next(None, &old.head(), shorter, now()).unwrap();
    let mut head = old.head();
    head.signed = Some(SignedPlace {
        hash: first.hash.clone(),
        signature: None,
    });
    let second = next(Some(&first), &head, OWNER, now()).unwrap();
    assert_eq!((second.months, second.gone_before), (24, first.gone_before));
    assert_eq!(next(Some(&second), &head, OWNER, now()), None);
}

static FILE: LazyLock<String> = LazyLock::new(|| Ledger::of(9).file());

proptest! {
    /// Verification covers every byte of the file.
    #[test]
    fn any_change_of_a_byte_is_found(place in any::<prop::sample::Index>(), byte in b'!'..=b'~') {
        let mut file = FILE.clone().into_bytes();
        let place = place.index(file.len() - 1);
        prop_assume!(file[place] != byte);
        file[place] = byte;
        refused(&String::from_utf8(file).unwrap());
    }

    #[test]
    fn any_missing_doubled_or_moved_line_is_found(one in 0..11_usize, other in 0..11_usize, how in 0..3) {
        let mut lines: Vec<&str> = FILE.lines().collect();
        match how {
            0 => drop(lines.remove(one)),
            1 => lines.insert(other, lines[one]),
            _ => {
                prop_assume!(one != other);
                lines.swap(one, other);
            }
        }
        refused(&lines.join("\n"));
    }
}
