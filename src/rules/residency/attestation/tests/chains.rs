//! Builds attestation chains as the operator does, and checks that tampering is detected.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use jiff::{SignedDuration, Timestamp};
use proptest::prelude::*;

use super::chain::{ChainTail, Checked, Export, KnownElsewhere, Maker, due, next, surplus, verify};
use super::seal::{Envelope, NamedKey, PublicKey, SigningKey};
use super::*;

const START: Timestamp = Timestamp::UNIX_EPOCH;

fn maker(now: Timestamp) -> Maker {
    Maker {
        program: "domicile test".into(),
        operator: "one".into(),
        store: StoreRef {
            namespace: "records".into(),
            name: "s".into(),
            uid: "u".into(),
        },
        now,
    }
}

#[derive(Default)]
struct Log {
    entries: Vec<Envelope>,
    keys: BTreeMap<String, PublicKey>,
    tail: Option<ChainTail>,
}

impl Log {
    fn add(&mut self, content: Content, hours: i64, with: &SigningKey, new: Option<&SigningKey>) {
        let now = START + SignedDuration::from_hours(hours);
        let introduces = new.map(|k| NamedKey::from(&k.public()));
        let tail = self.tail.as_ref();
        let statement = next(tail, content, maker(now), None, introduces);
        let envelope = with.sign(&statement).unwrap();
        self.tail = Some(ChainTail::after(tail, &envelope, &statement).unwrap());
        self.keys.insert(with.public().id(), with.public());
        self.entries.push(envelope);
    }

    fn export(&self) -> Export {
        Export::new(self.entries.clone(), &self.keys)
    }
}

/// Returns six entries. The second repeats the first, and the fourth announces a new key.
fn log() -> Log {
    let (old, new) = (SigningKey::of_seed(1), SigningKey::of_seed(2));
    let mut log = Log::default();
    log.add(good(), 0, &old, None);
    log.add(good(), 1, &old, None);
    log.add(seen(&["us-west"], |_| {}), 2, &old, None);
    log.add(good(), 3, &old, Some(&new));
    log.add(good(), 4, &new, None);
    log.add(good(), 5, &new, None);
    log
}

fn holds(export: &Export) -> Result<Vec<Checked>, String> {
    verify(export, &KnownElsewhere::default()).map_err(|e| e.to_string())
}

#[test]
fn a_chain_holds_over_a_change_of_keys_and_repeats_say_what_they_repeat() {
    let checked = holds(&log().export()).unwrap();
    let said: Vec<AttestedStanding> = checked.iter().map(|c| c.content.verdict).collect();
    assert_eq!(said[2], AttestedStanding::Outside);
    assert_eq!(
        said.iter()
            .filter(|v| **v == AttestedStanding::Within)
            .count(),
        5
    );
    let full = |c: &Checked| matches!(c.statement.content, Body::Full(_));
    assert_eq!(
        checked.iter().map(full).collect::<Vec<_>>(),
        [true, false, true, true, false, false]
    );
    assert_eq!(checked[1].content, good());
}

#[test]
fn an_unchanged_store_is_still_said_in_full_once_a_day() {
    let one = SigningKey::of_seed(1);
    let mut log = Log::default();
    for hour in 0..50 {
        log.add(good(), hour, &one, None);
    }
    let full: Vec<u64> = holds(&log.export())
        .unwrap()
        .iter()
        .filter(|c| matches!(c.statement.content, Body::Full(_)))
        .map(|c| c.statement.sequence)
        .collect();
    assert_eq!(full, [1, 25, 49]);
}

#[test]
fn only_given_or_introduced_keys_are_trusted() {
    let export = log().export();
    let with = |keys: &[u8]| {
        let keys = keys
            .iter()
            .map(|k| SigningKey::of_seed(*k).public().id())
            .collect();
        let known = KnownElsewhere {
            keys,
            ..KnownElsewhere::default()
        };
        verify(&export, &known).map(|c| c.len())
    };
    assert_eq!(with(&[1]), Ok(6));
    assert_eq!(with(&[1, 2]), Ok(6));
    for wrong in [&[2][..], &[3], &[2, 3]] {
        let why = with(wrong).unwrap_err().to_string();
        assert!(why.starts_with("entry 1 "), "{why}");
    }
    // After a key is lost, the chain continues with a key that was never announced.
    let mut lost = Log::default();
    lost.add(good(), 0, &SigningKey::of_seed(1), None);
    lost.add(good(), 1, &SigningKey::of_seed(2), None);
    let why = holds(&lost.export()).unwrap_err();
    assert!(
        why.contains("entry 2 ") && why.contains("lost its key"),
        "{why}"
    );
    let both = KnownElsewhere {
        keys: [
            SigningKey::of_seed(1).public().id(),
            SigningKey::of_seed(2).public().id(),
        ]
        .into(),
        ..KnownElsewhere::default()
    };
    assert!(verify(&lost.export(), &both).is_ok());
    // The old key must not sign once a new key has been announced.
    let mut back = Log::default();
    back.add(
        good(),
        0,
        &SigningKey::of_seed(1),
        Some(&SigningKey::of_seed(2)),
    );
    back.add(good(), 1, &SigningKey::of_seed(1), None);
    assert!(holds(&back.export()).is_err());
}

#[test]
fn the_end_can_be_cut_off_unless_the_head_is_known() {
    let mut export = log().export();
    let whole = holds(&export).unwrap();
    export.entries.pop();
    assert!(holds(&export).is_ok());
    let known = |head: Option<&str>, since: Option<&str>| KnownElsewhere {
        head: head.map(str::to_owned),
        since: since.map(str::to_owned),
        ..KnownElsewhere::default()
    };
    let why = verify(&export, &known(Some(&whole[5].hash), None)).unwrap_err();
    assert!(why.to_string().contains("missing at the end"), "{why}");
    let why = verify(&export, &known(Some(&whole[3].hash), None)).unwrap_err();
    assert!(
        why.to_string().contains("not the last entry in the file"),
        "{why}"
    );
    assert!(verify(&export, &known(Some(&whole[4].hash), None)).is_ok());
    // The `since` entry must be in the file or directly precede it.
    export.entries.drain(..2);
    export = Export::new(export.entries, &log().keys);
    for (since, held) in [(0, false), (1, true), (3, true), (5, false)] {
        let known = known(None, Some(&whole[since].hash));
        assert_eq!(verify(&export, &known).is_ok(), held, "{since}");
    }
}

#[test]
fn entries_of_two_stores_or_chains_do_not_mix() {
    let mut export = log().export();
    let mut other = Log::default();
    other.add(seen(&["us-west"], |_| {}), 0, &SigningKey::of_seed(1), None);
    other.add(good(), 1, &SigningKey::of_seed(1), None);
    export.entries[1] = other.entries[1].clone();
    assert!(holds(&export).unwrap_err().starts_with("entry 2 "));
}

#[test]
fn an_entry_is_due_on_change_hourly_and_at_once_if_something_is_outside() {
    let mut log = Log::default();
    log.add(good(), 0, &SigningKey::of_seed(1), None);
    let at = |seconds: i64| START + SignedDuration::from_secs(seconds);
    let last = log.tail.as_ref();
    let unknown = seen(&["us-west", "us-east"], |e| e.bound[1].1 = "x".into());
    let outside = seen(&["us-west"], |_| {});
    let going = seen(&["us-west", "us-east"], |e| e.deleting = true);
    assert!(due(None, &good(), at(0)));
    for (content, seconds, is) in [
        (&good(), 0, false),
        (&good(), 3400, false),
        (&good(), 3420, true),
        (&good(), -1, true),
        (&unknown, 29, false),
        (&unknown, 30, true),
        (&outside, 0, true),
        (&going, 0, true),
    ] {
        assert_eq!(due(last, content, at(seconds)), is, "{seconds}");
    }
    log.add(outside.clone(), 1, &SigningKey::of_seed(1), None);
    let after = |s: i64| START + SignedDuration::from_secs(3600 + s);
    assert!(!due(log.tail.as_ref(), &outside, after(1)));
    assert!(!due(log.tail.as_ref(), &good(), after(1)));
    assert!(due(log.tail.as_ref(), &good(), after(31)));
    // A key rotation is completed immediately.
    log.add(
        good(),
        2,
        &SigningKey::of_seed(1),
        Some(&SigningKey::of_seed(2)),
    );
    assert!(due(log.tail.as_ref(), &good(), after(3601)));
}

/// Built once. Each case modifies a copy.
static WHOLE: LazyLock<Log> = LazyLock::new(log);

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    /// The only changes that pass are to whitespace in the JSON around the envelopes.
    #[test]
    fn a_changed_byte_is_noticed(at in any::<proptest::sample::Index>(), flip in 1u8..=255) {
        let export = WHOLE.export();
        let mut bytes = serde_json::to_vec_pretty(&export).unwrap();
        let at = at.index(bytes.len());
        bytes[at] ^= flip;
        match serde_json::from_slice::<Export>(&bytes) {
            Err(_) => {}
            Ok(changed) if changed == export => prop_assert!(bytes[at].is_ascii_whitespace()),
            Ok(changed) => prop_assert!(holds(&changed).is_err(), "byte {at}"),
        }
    }

    /// The exception is removing the last entry.
    #[test]
    fn a_missing_doubled_or_moved_entry_is_noticed(what in 0..3, from in 0..6usize, to in 0..6usize) {
        let whole = &*WHOLE;
        let mut entries = whole.entries.clone();
        match what {
            0 => {
                // Removing the first entry breaks the repeat that refers to it. Removing the last
                // is detected only with a known head.
                prop_assume!(from != 5);
                entries.remove(from);
            }
            1 => entries.insert(to, entries[from].clone()),
            _ => {
                prop_assume!(from != to);
                let moved = entries.remove(from);
                entries.insert(to, moved);
            }
        }
        prop_assert!(holds(&Export::new(entries, &whole.keys)).is_err());
    }

    /// The remaining entries fit and start with a full entry.
    #[test]
    fn the_oldest_go_first_and_what_is_left_fits(
        kept in proptest::collection::vec((1..400usize, any::<bool>()), 0..40), adding in 1..400usize,
    ) {
        let gone = surplus(&kept, adding, 2_000);
        let left = &kept[gone..];
        prop_assert!(adding + left.iter().map(|(s, _)| s).sum::<usize>() <= 2_000);
        prop_assert!(left.first().is_none_or(|(_, full)| *full));
        // Pruning fewer entries would not have been enough.
        if let Some(i) = kept[..gone].iter().rposition(|(_, full)| *full) {
            prop_assert!(adding + kept[i..].iter().map(|(s, _)| s).sum::<usize>() > 2_000);
        }
    }
}

/// The worst case: nine instances, long names, every channel, and every finding a violation.
#[test]
fn the_largest_store_leaves_room_for_days() {
    let long = |name: &str| format!("{name:x<63}");
    let store = format!("{:s<40}", "s");
    let regions: Vec<Region> = (0..64).map(|i| region(&long(&format!("r{i}")))).collect();
    let names: Vec<String> = regions
        .iter()
        .filter_map(|r| r.metadata.name.clone())
        .collect();
    let permits: Vec<_> = [
        "Primary", "Standby", "Backup", "Snapshot", "Worker", "Gateway", "Export",
    ]
    .iter()
    .map(|data| json!({ "data": data, "regions": names }))
    .collect();
    let citation = "c".repeat(1024);
    let spec = json!({ "basis": "Statute", "citation": citation, "permits": permits });
    let policy = ResidencyPolicy::new(&long("p"), serde_json::from_value(spec).unwrap());
    let permissions = Permissions::resolve(&policy, &regions);
    let node_name = |i: usize| format!("{:n<253}", format!("n{i}"));
    // The nodes are in no Region, so every finding includes a reason.
    let nodes: Vec<NodeFacts> = (0..9).map(|i| node(&node_name(i), "elsewhere")).collect();
    let instances: Vec<String> = (1..=9).map(|n| format!("{store}-{n}")).collect();
    let report = InstanceReport {
        streams: Some(instances.iter().cloned().collect()),
        slots: instances
            .iter()
            .map(|i| (i.replace('-', "_"), true))
            .collect(),
    };
    let affinity = |i: usize| {
        Ok(Some(vec![vec![Requirement {
            key: labels::NODE_HOSTNAME.into(),
            operator: "In".into(),
            values: vec![node_name(i)],
        }]]))
    };
    let evidence = Evidence {
        store: &store,
        deleting: false,
        policy: Ok((&policy, &permissions)),
        regions: regions.iter().collect(),
        nodes: &nodes,
        primary: Some(&instances[0]),
        alone: false,
        bound: instances
            .iter()
            .cloned()
            .zip((0..9).map(node_name))
            .collect(),
        volumes: (0..9)
            .map(|i| VolumeSeen {
                claim: instances[i].clone(),
                volume: long("pv"),
                affinity: affinity(i),
            })
            .collect(),
        restored: None,
        reports: instances
            .iter()
            .map(|i| (i.clone(), Ok(report.clone())))
            .collect(),
        endpoints: instances
            .iter()
            .map(|i| EndpointSeen {
                slice: format!("{store}-ro"),
                address: "10.0.0.1".into(),
                pod: Some(i.clone()),
            })
            .collect(),
    };
    let content = judge(&evidence);
    assert_eq!(content.verdict, AttestedStanding::Outside);
    let mut log = Log::default();
    log.add(content.clone(), 0, &SigningKey::of_seed(1), None);
    log.add(content, 1, &SigningKey::of_seed(1), None);
    let size = |i: usize| serde_json::to_string(&log.entries[i]).unwrap().len();
    let day = size(0) + 23 * size(1);
    assert!(size(0) < chain::BUDGET / 2, "{} bytes", size(0));
    assert!(size(1) < 1_500, "{} bytes", size(1));
    assert!(chain::BUDGET / day >= 2, "{day} bytes a day");
    let mut usual = Log::default();
    usual.add(good(), 0, &SigningKey::of_seed(1), None);
    let text = serde_json::to_string(&usual.entries[0]).unwrap();
    let day = text.len() + 23 * size(1);
    assert!(chain::BUDGET / day >= 14, "{day} bytes a day");
}
