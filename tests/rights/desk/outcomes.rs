//! A property test over random evidence: the API, the CLI, the desk, the letter, the register and the
//! metrics state one outcome, and none claims more than the evidence holds.

use std::collections::{BTreeMap, BTreeSet};

use domicile::api::names::rights::Role;
use domicile::api::rights_workflow::Regime;
use domicile::cli::requests::request_details;
use domicile::gateway::api_types::Request;
use domicile::ledger::compliance_metrics::{ReportingYear, current_year};
use jiff::{SignedDuration, Timestamp};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use serde_json::{Value, json};
use uuid::Uuid;

use self::StepEffect::{Done, Gap, Kept, Unbounded};
use super::fixture::DeskFixture;
use crate::with_timeout;

const REQUESTS: usize = 300;
const INSERT_SQL: &str = "INSERT INTO ledger.closed \
    (id, kind, regimes, channel, state, received_at, submitted_at, closed_at, answer_by, subject, content, steps) \
    VALUES ($1, $2, '{eu-gdpr}', 'api', $3, $4, $4, $4, now(), '', '', $5)";

/// What a piece of evidence means, stated without the product's code.
#[derive(Clone, Copy, Debug, PartialEq)]
enum StepEffect {
    Done,
    Kept,
    Gap,
    Unbounded,
}

/// A merge patch for a step, and its meaning.
type Piece = (Value, &'static [StepEffect]);

#[rustfmt::skip]
fn results(kind: &str, count: u32) -> Vec<Piece> {
    let step = |outcome: &str, evidence: Value| json!({"outcome": {"outcome": outcome}, "evidence": evidence});
    let bounded = |evidence: Value| json!({"outcome": {"outcome": "bounded", "until": "2030-01-15T12:00:00Z"}, "evidence": evidence});
    let erased = |rows: u32| json!([{"rows": {"customer": rows}, "position": format!("0/{count}")}]);
    let retained = json!([{"table": "invoice", "rows": count, "basis": "AO 147"}]);
    let mut results: Vec<Piece> = match kind {
        "deletion" => vec![
            (bounded(json!({"found": true, "erased": erased(count)})), &[Done]),
            (step("absent", json!({"found": true, "erased": erased(count)})), &[Done]),
            (bounded(json!({"found": false, "erased": erased(0)})), &[]),
            (bounded(json!({"found": true, "erased": erased(count), "retained": retained})), &[Done, Kept]),
            (bounded(json!({"found": true, "erased": erased(0), "retained": retained})), &[Kept]),
            (bounded(json!({"found": true, "erased": [{"sharedRowsKeptIn": ["thread"]}, {}]})), &[Done, Gap]),
            (bounded(json!({"found": true, "erased": [{"sharedRowsKeptIn": ["thread"], "rows": {"thread": 0}}]})), &[Kept]),
            (json!({"outcome": {"outcome": "excepted", "section": "Art. 17(3)(e)"}, "evidence": {"exception": "legal-claims"}}), &[Kept]),
            (step("attested", json!({"attestation": "notified"})), &[Gap]),
        ],
        "access" => vec![
            (step("exported", json!({"found": true, "rows": {"customer": count}})), &[Done]),
            (step("exported", json!({"found": false, "rows": {"customer": 0}})), &[]),
            (step("exported", json!({"found": true, "withheld": {"customer.ssn": count}})), &[Done, Gap]),
            (step("exported", json!({"found": true, "unreadableTables": ["log"]})), &[Done, Gap]),
        ],
        _ => vec![(step("applied", json!({"found": true})), &[Done]), (step("applied", json!({"found": false})), &[])],
    };
    results.push((step("attested", json!({"attestation": "done", "found": true})), &[Done]));
    if kind != "opt-out" {
        results.extend(["switched-off", "unresolved"].map(|reason| (step("retired", json!({"reason": reason})), &[Gap][..])));
    }
    results
}

#[rustfmt::skip]
fn erasure_details() -> Vec<Piece> {
    let probed = |key: &str, value: Value| json!({"evidence": {"probed": {key: value}}});
    let omission = |reason: &str| json!({"omissions": [{"about": "log", "accepted": {"reason": reason, "because": "tax law"}}]});
    vec![
        (probed("mayStayInFreeSpaceOf", json!(["customer"])), &[Unbounded]),
        (probed("staysInBackups", json!("backups are suspended")), &[Unbounded]),
        (probed("staysInVolumes", json!(["shop-3"])), &[Unbounded]),
        (probed("residue", json!("no time limit is known")), &[Unbounded]),
        (probed("notSearchedBy", json!({"orders": ["phone"]})), &[Gap]),
        (probed("leftToRetention", json!(["clicks"])), &[Gap]),
        (probed("ofANewerRelease", json!(1)), &[]),
        (omission("NobodyInIt"), &[]),
        (omission("KeptKnowingly"), &[Gap]),
        (omission("ErasedOtherwise"), &[Gap]),
        (omission("PendingReview"), &[Gap]),
    ]
}

#[derive(Debug)]
struct Case {
    id: Uuid,
    kind: &'static str,
    steps: Vec<Value>,
    effects: Vec<StepEffect>,
    /// Whether two accounts matched, and how many of them staff selected.
    selected_accounts: Option<u32>,
}

impl Case {
    fn random(rng: &mut StdRng) -> Self {
        let kind = *[
            "deletion",
            "deletion",
            "deletion",
            "access",
            "correction",
            "opt-out",
        ]
        .choose(rng)
        .unwrap();
        let (mut steps, mut effects) = (Vec::new(), Vec::new());
        let new_step = |target: u32| json!({"target": format!("t{target}"), "regions": ["here"], "state": "done", "attempts": 1, "failures": 0});
        for target in 0..rng.random_range(1..4) {
            let mut pieces = vec![
                results(kind, rng.random_range(1..1000))
                    .choose(rng)
                    .unwrap()
                    .clone(),
            ];
            while pieces[0].0["outcome"]["outcome"] == "bounded"
                && pieces.last().unwrap().0["omissions"].is_null()
                && rng.random_bool(0.5)
            {
                pieces.push(erasure_details().choose(rng).unwrap().clone());
            }
            let mut step = new_step(target);
            for (patch, meaning) in pieces {
                json_patch::merge(&mut step, &patch);
                effects.extend(meaning);
            }
            if step["evidence"]["erased"].is_array() {
                step["evidence"]["probed"]["readFrom"] = json!("primary");
            }
            steps.push(step);
        }
        let selected_accounts =
            (kind == "deletion" && rng.random_bool(0.2)).then(|| rng.random_range(0..2));
        if let Some(selected) = selected_accounts {
            let evidence = json!({"found": true, "accounts": 2, "selectedAccounts": selected, "sharedIdentifiers": ["email"]});
            steps.insert(0, new_step(0));
            json_patch::merge(
                &mut steps[0],
                &json!({"operation": "resolve", "outcome": {"outcome": "applied"}, "evidence": evidence}),
            );
            effects.push(Gap);
        }
        Self {
            id: Uuid::now_v7(),
            kind,
            steps,
            effects,
            selected_accounts,
        }
    }

    fn has(&self, effect: StepEffect) -> bool {
        self.effects.contains(&effect)
    }

    fn state(&self) -> &'static str {
        if self.has(Done) || self.has(Kept) {
            "closed"
        } else {
            "nobody-found"
        }
    }

    fn disposition(&self) -> &'static str {
        match (self.has(Done), self.has(Kept)) {
            (true, false) if !self.has(Gap) => "complied",
            (true, _) => "partly-complied",
            (false, false) if self.selected_accounts != Some(0) => "no-match",
            (false, _) => "denied",
        }
    }
}

fn disposition_on_page(page: &str) -> &'static str {
    let statements = [
        ("The request was fulfilled.", ">Completed<", "complied"),
        (
            "The request was fulfilled in part.",
            ">Completed in part<",
            "partly-complied",
        ),
        ("No system held data", ">No match<", "no-match"),
        ("The request was denied", ">Denied<", "denied"),
    ];
    let stated = statements
        .iter()
        .find(|(text, badge, _)| page.contains(text) && page.contains(badge));
    stated.map_or("nothing", |(.., disposition)| disposition)
}

fn disposition_in_letter(letter: &str) -> &'static str {
    let claims_success = ["deleted", "prepared", "corrected", "stopped"]
        .iter()
        .any(|verb| letter.contains(&format!("We have {verb}")));
    match (claims_success, letter.contains("To appeal")) {
        (true, false) => "complied",
        (true, true) => "partly-complied",
        (false, true) if letter.contains("found no personal data") => "no-match",
        (false, true) => "denied",
        (false, false) => "nothing",
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_renderings_state_the_outcome_that_the_evidence_holds() {
    with_timeout(async {
        let fixture = DeskFixture::new().await;
        let (ledger, laws) = (&fixture.ledger, [Regime::EuGdpr]);
        let long_ago = Timestamp::now() - SignedDuration::from_hours(100 * 24);
        let year = ReportingYear::new(current_year(&laws, long_ago), &laws).unwrap();
        let mut rng = StdRng::seed_from_u64(83);
        let cases = Vec::from_iter((0..REQUESTS).map(|_| Case::random(&mut rng)));
        for case in &cases {
            let (state, steps) = (case.state(), json!(case.steps));
            ledger
                .superuser
                .execute(
                    INSERT_SQL,
                    &[&case.id, &case.kind, &state, &long_ago, &steps],
                )
                .await
                .unwrap();
        }
        let reports = ledger.postgres.ledger("w", Role::Desk);
        let register = reports
            .register_page(&year, None, 1000)
            .await
            .unwrap()
            .entries;

        let mut expected_counts: BTreeMap<String, u64> = BTreeMap::new();
        for case in &cases {
            let api = Request::from(ledger.get_request(case.id).await);
            let printed = request_details::render(&api, long_ago);
            let (_, printed) = printed.split_once("  outcome   ").unwrap();
            let outcome = api.outcome.unwrap();
            let page = fixture.get(&format!("/requests/{}", case.id)).await.text;
            let letter = fixture
                .get(&format!("/requests/{}/letters", case.id))
                .await
                .text;
            let stated = [
                &*outcome.disposition,
                printed.split([':', '\n']).next().unwrap(),
                disposition_on_page(&page),
                disposition_in_letter(&letter),
            ];
            assert_eq!(stated, [case.disposition(); 4], "{case:?}");

            let entry = register.iter().find(|entry| entry.id == case.id).unwrap();
            let group = json!([
                case.kind,
                outcome.disposition,
                outcome.reason,
                outcome.grounds
            ]);
            assert_eq!(
                json!([entry.kind, entry.disposition, entry.reason, entry.grounds]),
                group,
                "{case:?}"
            );
            *expected_counts.entry(group.to_string()).or_default() += 1;
            assert!(
                outcome.grounds.iter().all(|ground| letter.contains(ground)),
                "{case:?}"
            );
            assert!(
                !case.has(Kept)
                    || !outcome.grounds.is_empty()
                    || letter.contains("also belong to other people"),
                "{case:?}"
            );

            let has_residue = case.has(Done)
                && case
                    .steps
                    .iter()
                    .any(|step| step["outcome"]["outcome"] == "bounded");
            let promises = [
                outcome.residue_until.is_some(),
                letter.contains("January 15, 2030"),
            ];
            assert_eq!(
                promises,
                [has_residue && !case.has(Unbounded); 2],
                "{case:?}"
            );
            assert_eq!(
                letter.contains("cannot give a date"),
                has_residue && case.has(Unbounded),
                "{case:?}"
            );
            let lacks_date = api
                .steps
                .iter()
                .any(|step| step.outcome.as_deref() == Some("bounded") && step.until.is_none());
            assert_eq!(lacks_date, case.has(Unbounded), "{case:?}");
        }
        for disposition in ["complied", "partly-complied", "no-match", "denied"] {
            assert!(
                cases
                    .iter()
                    .filter(|case| case.disposition() == disposition)
                    .count()
                    >= 10,
                "{disposition}"
            );
        }

        for (filter, disposition) in [
            ("closed", "complied"),
            ("partial", "partly-complied"),
            ("nobody-found", "no-match"),
            ("refused", "denied"),
        ] {
            let list = fixture.get(&format!("/ended?state={filter}")).await.text;
            let listed = cases
                .iter()
                .filter(|case| list.contains(&format!("/requests/{}", case.id)));
            assert_eq!(
                Vec::from_iter(BTreeSet::from_iter(listed.map(Case::disposition))),
                [disposition]
            );
        }

        let read_counts = async || {
            let mut counts: BTreeMap<String, u64> = BTreeMap::new();
            for tally in reports
                .compliance_metrics(&year)
                .await
                .unwrap()
                .iter()
                .filter(|tally| tally.law.is_empty())
            {
                *counts
                    .entry(
                        json!([tally.kind, tally.disposition, tally.reason, tally.grounds])
                            .to_string(),
                    )
                    .or_default() += tally.requests;
            }
            counts
        };
        assert_eq!(read_counts().await, expected_counts);
        assert_eq!(
            ledger.worker.backfill_outcome_keys().await,
            Ok(REQUESTS as u64)
        );
        assert_eq!(read_counts().await, expected_counts);
        assert_eq!(
            ledger.worker.purge_closed_requests(1).await,
            Ok(REQUESTS as u64)
        );
        assert_eq!(read_counts().await, expected_counts);
    })
    .await;
}
