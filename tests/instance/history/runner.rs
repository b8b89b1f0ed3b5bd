//! Carries out the events of a history as the application, its staff and its administrator. After
//! each event, `check` consults the oracle.

mod check;
mod remedies;
mod requests;
mod second_workflow;
pub mod upgrade;

use std::collections::BTreeMap;
use std::fmt;

use domicile::backup::base_backup::RecoveryTarget;
use domicile::backup::restore_request::RestoreRequest;
use domicile_test_support::gateway_client::{GatewayClient, GatewayResponse};
use serde_json::{Value, json};

use self::check::stuck;
use super::application::{
    ACCOUNTS_SQL, Account, BILLING_DATABASE, BILLING_SCHEMA_SQL, CUSTOMERS_SQL, Data, Manifest,
    SCHEMA_SQL, change_address_sql, first_address,
};
use super::deployment::SOURCE_TARGET;
use super::deployment::Store;
use super::events::{Approval, EVENTS, Event, Given, Kind, Link, Subject};
use super::oracle::{Oracle, Violation, ViolationKind};
use crate::fixture::wait_until;
use crate::import::source::Source;
use crate::minio::Minio;
use crate::restore::{BackupFixture, current_time_target};
use crate::subnet::Subnet;
use domicile::api::privacy_data_store::{ImportPhase, ImportStage};

/// A violation, and the events up to the one that revealed it.
#[derive(Debug)]
pub struct Failure {
    pub history: Vec<Event>,
    pub violation: Violation,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.violation)?;
        let mut events = self.history.iter();
        events.try_for_each(|event| writeln!(f, "    {event:?},"))
    }
}

/// The result of a history that broke no guarantee.
pub struct Summary {
    /// The number of events that were possible.
    pub events: usize,
    /// The number of restores that completed.
    pub restores: usize,
    /// The result of [`CUSTOMERS_SQL`].
    pub customers: String,
}

#[derive(Clone)]
struct RecoveryPoint {
    target: RecoveryTarget,
    data: Data,
}

struct Runner {
    store: Store,
    gateway: GatewayClient,
    minio: Minio,
    /// The position of the current event.
    now: usize,
    data: Data,
    manifest: Manifest,
    accounts: Vec<Account>,
    /// The ID with which each data subject signed up. Staff recognize it even once the account is erased.
    account_ids: BTreeMap<Subject, String>,
    has_reused_address: bool,
    /// Whether the ledger has moved to a new timeline, after which it cannot know of every claim.
    may_have_lost_claims: bool,
    /// The data subjects whose account was gone when rules were last added.
    erased_before_rules: Vec<Subject>,
    hold_ids: BTreeMap<Subject, String>,
    recovery_point: Option<RecoveryPoint>,
    last_restore: Option<(BackupFixture, RecoveryPoint)>,
    /// The tables that restores have undone. The source's journal still refers to them.
    undone_tables: Vec<String>,
    restores: usize,
    oracle: Oracle,
}

/// Runs the history, and `spare` events until [`EVENTS`] were possible. Then removes every reason to wait,
/// after which all requests must finish.
pub async fn run(history: &[Event], spare: &[Event]) -> Result<Summary, Failure> {
    let spare_positions = history.len()..history.len() + spare.len();
    let history = [history, spare].concat();
    // A failover needs three voters. Without one, standbys would only take CPU time.
    let instances = if history.contains(&Event::Failover) {
        3
    } else {
        1
    };
    let mut runner = Box::pin(Runner::start(instances, history.contains(&Event::Import))).await;
    let holds = history.iter().filter_map(|event| match event {
        Event::Hold(subject) | Event::MistypedHold(subject, _) => Some(Event::Release(*subject)),
        _ => None,
    });
    // One request can need an approval, a selection of accounts, a remedy and a decision that nobody was found.
    let ending = holds.chain([Event::CoverTables]).chain([Event::Review; 4]);
    let mut result = Ok(());
    let mut done: Vec<Event> = Vec::new();
    for (position, event) in history.iter().copied().chain(ending).enumerate() {
        if spare_positions.contains(&position) && done.len() >= EVENTS {
            continue;
        }
        runner.now = position + 1;
        let applied = Box::pin(runner.apply(event)).await;
        if matches!(applied, Ok(false)) {
            continue;
        }
        done.extend(history.get(position));
        runner.may_have_lost_claims |= matches!(
            event,
            Event::Failover | Event::Upgrade | Event::Restore | Event::RestoreAgain
        );
        // A failover interrupts the request before it.
        result = match applied {
            Ok(_) if done.len() < EVENTS && history.get(position + 1) == Some(&Event::Failover) => {
                Ok(())
            }
            Ok(_) => Box::pin(runner.check()).await,
            Err(violation) => Err(violation),
        };
        if result.is_err() {
            break;
        }
    }
    let unfinished = runner
        .oracle
        .requests
        .iter()
        .find(|r| r.finished_at.is_none());
    let result = result.and(unfinished.map_or(Ok(()), stuck));
    let summary = Summary {
        events: done.len(),
        restores: runner.restores,
        customers: runner.store.read("app", CUSTOMERS_SQL).await,
    };
    runner.store.destroy().await;
    result.map(|()| summary).map_err(|violation| Failure {
        history: done,
        violation,
    })
}

/// Requests the erasure of every second account during an import, without waiting in between. Returns the number of accounts that remain.
pub async fn erase_during_import(accounts: Subject) -> Result<usize, Violation> {
    let mut runner = Box::pin(Runner::start(1, true)).await;
    runner.sign_up_all(accounts).await;
    runner.erase_every_second_account().await?;
    Box::pin(runner.apply(Event::Import)).await?;
    let mut unfinished = runner
        .oracle
        .requests
        .iter()
        .filter(|r| r.view["state"] != "closed");
    unfinished.try_for_each(stuck)?;
    runner.store.destroy().await;
    Ok(runner.accounts.len())
}

impl Runner {
    async fn start(instances: u32, imports: bool) -> Self {
        let fixture = Store::new_fixture(instances);
        let minio = Minio::start(&Subnet::new(), 1).await;
        let backups = BackupFixture::of_store(&minio, "n/store-0");
        let mut source = None;
        if imports {
            source
                .insert(Source::start(&fixture, "").await)
                .import_into(&fixture, json!({}));
        }
        let mut store = Store::start(fixture, instances, backups).await;
        store.source_target = source.as_ref().map(|source| (source.uri("eraser"), true));
        store.source = source;
        store.sql("app", SCHEMA_SQL).await;
        if imports {
            let identities = ["purchase", "message", "newsletter", "invoice"]
                .map(|table| format!("ALTER TABLE {table} REPLICA IDENTITY FULL;"));
            store
                .sql(
                    "app",
                    &(identities.concat() + "GRANT ALL ON ALL TABLES IN SCHEMA public TO eraser"),
                )
                .await;
            store.fixture.import_until(ImportStage::Synchronized);
        }
        let (data, manifest) = (Data::default(), Manifest::new());
        Self {
            gateway: store.apply_workflow(manifest.to_spec(&data), 1).await,
            store,
            minio,
            now: 0,
            data,
            manifest,
            accounts: Vec::new(),
            account_ids: BTreeMap::new(),
            has_reused_address: false,
            may_have_lost_claims: false,
            erased_before_rules: Vec::new(),
            hold_ids: BTreeMap::new(),
            recovery_point: None,
            last_restore: None,
            undone_tables: Vec::new(),
            restores: 0,
            oracle: Oracle::default(),
        }
    }

    async fn apply_workflow(&mut self) {
        let spec = self.manifest.to_spec(&self.data);
        self.gateway = self.store.apply_workflow(spec, self.now + 1).await;
    }

    /// Sends a request until the gateway no longer asks to repeat it.
    async fn call(&mut self, path: &str, body: Option<&Value>) -> GatewayResponse {
        let mut response = None;
        wait_until(path, async || {
            let sent = match body {
                Some(body) => self.gateway.post(path, body).await,
                None => self.gateway.get(path).await,
            };
            let awaits_workers =
                sent.headers.contains_key("retry-after") && sent.problem_type() == "target-in-use";
            response.insert(sent).status != 503 && !awaits_workers
        })
        .await;
        response.unwrap()
    }

    /// Sends a request that has no reason to fail.
    async fn post(&mut self, path: &str, body: &Value) -> Value {
        let response = self.call(path, Some(body)).await;
        assert!(response.status < 300, "{path}: {}", response.text);
        response.body
    }

    fn account(&self, subject: Subject) -> Option<Account> {
        self.accounts.iter().find(|a| a.subject == subject).cloned()
    }

    async fn read_accounts(&mut self) {
        let lines = self.store.read("app", ACCOUNTS_SQL).await;
        self.accounts = lines.lines().map(Account::parse).collect();
    }

    fn all_identifiers(&self, account: &Account) -> Value {
        json!({&self.manifest.id: account.id, "email": account.email, "phone": account.phone})
    }

    fn has_uncovered_tables(&self) -> bool {
        let mut tables = self.data.added_tables.keys();
        tables.any(|table| !self.manifest.covered_tables.contains(table))
    }

    /// Carries out the event, and returns whether it was possible.
    async fn apply(&mut self, event: Event) -> Result<bool, Violation> {
        let accounts = Vec::from_iter(event.subjects().into_iter().map(|s| self.account(s)));
        match (event, &accounts[..]) {
            (Event::SignUp(subject), _) => {
                let sql = self.data.sign_up_sql(subject, self.now);
                self.sign_up(subject, &sql).await;
            }
            // The rows under a shared address belong to both, so neither can take them elsewhere.
            (
                Event::ChangeAddress(subject)
                | Event::TakeAddressOf(subject, _)
                | Event::SignUpWithAddressOf(_, subject),
                _,
            ) if self.data.housemates.contains_key(&subject) => return Ok(false),
            (Event::SignUpWithAddressOf(subject, _), [_, Some(other)]) => {
                self.has_reused_address = true;
                let sql = self.data.share_address_sql(subject, other, self.now);
                self.sign_up(subject, &sql).await;
            }
            (Event::CapitalizeStoredAddress(_), [Some(account)]) => {
                let sql = change_address_sql("newsletter", account, &account.email.to_uppercase());
                self.store.sql("app", &sql).await;
            }
            (Event::DeletionAndAccess(_), [Some(account)]) => {
                self.submit_deletion_and_access(account).await?;
            }
            (Event::SecondWorkflow(_), [Some(account)]) if self.store.source.is_none() => {
                Box::pin(self.use_second_workflow(account)).await?;
            }
            (Event::RepeatDeletion(subject), _) => return self.repeat_deletion(subject).await,
            (Event::Message(..), [Some(from), Some(to)]) => {
                let sql = self.data.message_sql(from, to, self.now);
                self.store.sql("app", &sql).await;
            }
            (Event::ChangeAddress(_), [Some(account)]) => {
                let address = format!("later-{}@example.com", self.now);
                self.change_address(account, &address).await;
            }
            (Event::TakeAddressOf(_, other), [Some(account), _])
                if self
                    .accounts
                    .iter()
                    .all(|a| a.email != first_address(other)) =>
            {
                self.has_reused_address = true;
                self.change_address(account, &first_address(other)).await;
            }
            (Event::Request(kind, _, given, approval), [Some(account), ..]) => {
                return self.submit(kind, account, given, approval).await;
            }
            (Event::Review, _) => {
                let has_reviewed = self.review().await;
                return Ok(Box::pin(self.apply_remedies()).await? || has_reviewed);
            }
            (Event::Hold(subject), [Some(account)]) if !self.oracle.held.contains(&subject) => {
                self.place_hold(subject, account).await;
            }
            (Event::MistypedHold(subject, _), [Some(account), Some(other)]) => {
                self.place_hold(
                    subject,
                    &Account {
                        id: other.id.clone(),
                        ..account.clone()
                    },
                )
                .await;
            }
            (Event::GuestDeletion(subject), [Some(account)]) => {
                let guest = Account {
                    subject: 0,
                    email: first_address(subject),
                    ..account.clone()
                };
                return self
                    .submit(Kind::Deletion, &guest, Given::Address, Approval::NotNeeded)
                    .await;
            }
            (Event::Release(subject), _) if self.oracle.held.remove(&subject) => {
                let path = format!("/v1/holds/{}/release", self.hold_ids[&subject]);
                let response = self.call(&path, Some(&json!({}))).await;
                if response.status >= 300 {
                    return ViolationKind::RequestLost.of(&[subject], response.text);
                }
            }
            (Event::OptIn(subject), [Some(account)]) => {
                let body =
                    json!({"identifiers": self.all_identifiers(account), "purposes": ["sale"]});
                if self.call("/v1/opt-ins", Some(&body)).await.status != 204 {
                    return Ok(false);
                }
                self.oracle.opt_outs.remove(&(subject, "sale"));
            }
            _ => return Box::pin(self.administer(event)).await,
        }
        Ok(true)
    }

    /// Like [`Self::apply`], for the events that concern no particular data subject.
    async fn administer(&mut self, event: Event) -> Result<bool, Violation> {
        match event {
            Event::Import => {
                self.store.source_target.as_mut().unwrap().1 = false;
                self.apply_workflow().await;
                self.store.fixture.import_until(ImportStage::CutOver);
                self.store
                    .fixture
                    .wait_for_phase(ImportPhase::Completed)
                    .await;
                let _source = self.store.source.take();
                Box::pin(self.check()).await?;
                self.store.source_target = None;
                self.apply_workflow().await;
                let path = format!("/v1/targets/{SOURCE_TARGET}/retire");
                while self.post(&path, &json!({"reason": "switched-off"})).await["complete"] != true
                {
                }
            }
            Event::AddLookup if !self.manifest.has_lookup => {
                self.manifest.has_lookup = true;
                self.apply_workflow().await;
            }
            _ if self.store.source.is_some() && event != Event::Failover => return Ok(false),
            // Only the identifier's name shows that it is the ID of both tables. Without that, workers reject the rules.
            Event::AddTable(Link::PartOfKey) if !self.manifest.former_ids.is_empty() => {
                return Ok(false);
            }
            Event::RenameIdentifier
                if self
                    .data
                    .added_tables
                    .values()
                    .any(|link| *link == Link::PartOfKey) =>
            {
                return Ok(false);
            }
            Event::AddTable(link) => {
                let sql = self.data.add_table_sql(link, &self.accounts, self.now);
                self.store.sql("app", &sql).await;
                if link == Link::PartOfKey {
                    self.apply_workflow().await;
                }
            }
            Event::CoverTables if self.has_uncovered_tables() => {
                let subjects = self.account_ids.keys().copied();
                self.erased_before_rules =
                    subjects.filter(|s| self.account(*s).is_none()).collect();
                self.manifest.covered_tables = self.data.added_tables.keys().cloned().collect();
                self.apply_workflow().await;
            }
            Event::AddPhoneRule if !self.manifest.has_phone_rule => {
                self.manifest.has_phone_rule = true;
                self.apply_workflow().await;
            }
            Event::AddDatabase if !self.data.has_billing => {
                self.data.has_billing = true;
                self.store.add_database(BILLING_DATABASE).await;
                let fill = self.data.billing_sql(&self.accounts, self.now);
                let sql = format!("{BILLING_SCHEMA_SQL}; {fill}");
                self.store.sql(BILLING_DATABASE, &sql).await;
                self.apply_workflow().await;
            }
            Event::RenameTarget => {
                let former =
                    std::mem::replace(&mut self.manifest.target, format!("shop-{}", self.now));
                self.apply_workflow().await;
                let path = format!("/v1/targets/{former}/retire");
                while self.post(&path, &json!({"reason": "renamed"})).await["complete"] != true {}
            }
            Event::RenameIdentifier => {
                let former =
                    std::mem::replace(&mut self.manifest.id, format!("userId{}", self.now));
                self.manifest.former_ids.push(former);
                self.apply_workflow().await;
            }
            Event::Failover => self.store.fail_over().await,
            Event::Upgrade if !self.store.is_upgraded() => {
                self.store.install_new_version().await;
                self.store.upgrade(None).await;
            }
            Event::DisableBackups if self.store.has_backups() => self.store.disable_backups().await,
            Event::EnableBackups if !self.store.has_backups() => self.store.enable_backups().await,
            Event::MarkRecoveryTarget => {
                if !self.store.has_backups() {
                    self.store.enable_backups().await;
                }
                self.recovery_point = Some(RecoveryPoint {
                    target: current_time_target(self.store.primary()).await,
                    data: self.data.clone(),
                });
            }
            Event::Restore | Event::RestoreAgain => {
                return Box::pin(self.restore(event == Event::RestoreAgain)).await;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    async fn place_hold(&mut self, subject: Subject, account: &Account) {
        let hold = json!({"identifiers": self.all_identifiers(account), "basis": "litigation", "reference": "Case 1"});
        let hold = self.post("/v1/holds", &hold).await;
        self.hold_ids
            .insert(subject, hold["id"].as_str().unwrap().into());
        self.oracle.held.insert(subject);
    }

    async fn change_address(&self, account: &Account, address: &str) {
        let sql = |table| change_address_sql(table, account, address);
        self.store
            .sql("app", &(sql("customer") + &sql("newsletter")))
            .await;
        if self.data.has_billing {
            self.store.sql(BILLING_DATABASE, &sql("receipt")).await;
        }
    }

    async fn sign_up(&mut self, subject: Subject, account_sql: &str) {
        self.store.sql("app", account_sql).await;
        self.read_accounts().await;
        let account = [self.account(subject).unwrap()];
        self.account_ids.insert(subject, account[0].id.clone());
        let sql = ["purchase", "invoice"].map(|t| self.data.fill_sql(t, &account, self.now));
        self.store.sql("app", &sql.concat()).await;
        if self.data.has_billing {
            let sql = self.data.billing_sql(&account, self.now);
            self.store.sql(BILLING_DATABASE, &sql).await;
        }
    }

    /// Also declares the account lookup, so that requests need only an address.
    async fn sign_up_all(&mut self, accounts: Subject) {
        for subjects in Vec::from_iter(1..=accounts).chunks(100) {
            let sql = Vec::from_iter(subjects.iter().map(|s| self.data.sign_up_sql(*s, 0)));
            self.store.sql("app", &sql.join(";")).await;
        }
        self.read_accounts().await;
        self.now = 1;
        self.manifest.has_lookup = true;
        self.apply_workflow().await;
    }

    async fn erase_every_second_account(&mut self) -> Result<(), Violation> {
        for account in self.accounts.clone().iter().step_by(2) {
            self.submit(Kind::Deletion, account, Given::Address, Approval::NotNeeded)
                .await?;
        }
        Ok(())
    }

    async fn restore(&mut self, is_repeat: bool) -> Result<bool, Violation> {
        let (source, point) = match (is_repeat, &self.recovery_point, &mut self.last_restore) {
            (false, Some(point), _) => (&self.store.backups, point.clone()),
            (true, _, Some((source, point))) => {
                source.descendant_keys = vec![self.store.backups.key.private().to_owned()];
                (&*source, point.clone())
            }
            _ => return Ok(false),
        };
        self.store.wait_for_archive().await;
        // A descendant is in the namespace of its source, or in that of the next restore.
        let is_elsewhere = !self.store.backups.store.starts_with("n/") || self.now % 2 == 1;
        let name = format!(
            "{}/store-{}",
            if is_elsewhere { "m" } else { "n" },
            self.now
        );
        let mut absent_tables = self.undone_tables.clone();
        absent_tables.extend(self.data.added_tables.keys().cloned());
        absent_tables.retain(|table| !point.data.added_tables.contains_key(table));
        let mut unrelated: Vec<_> = point.data.added_tables.keys().cloned().collect();
        unrelated.push("invoice".into());
        let request = RestoreRequest {
            store: source.store.clone(),
            into: Some(name.clone()),
            absent_tables,
            unrelated,
            ..BackupFixture::restore_request(point.target)
        };
        let instances = self.store.instances();
        let mut fixture = Store::new_fixture(instances);
        if self.store.fixture.previous_postgres().exists() {
            fixture.add_new_version();
        }
        match source.run_restore(&fixture, &request).await {
            Ok(_) => {}
            // The bucket may lack erasures and requests, so the current store stays.
            Err(message)
                if !self.store.has_backups() && message.contains("acceptMissingErasures") =>
            {
                return Ok(true);
            }
            Err(message) => return ViolationKind::RestoreRefused.of(&[], message),
        }
        let restored = Store::start(
            fixture,
            instances,
            BackupFixture::of_store(&self.minio, &name),
        )
        .await;
        let replaced = std::mem::replace(&mut self.store, restored).destroy().await;
        self.data = point.data.clone();
        self.recovery_point = None;
        self.undone_tables = request.absent_tables;
        self.restores += 1;
        if !is_repeat {
            self.last_restore = Some((replaced, point));
        }
        self.apply_workflow().await;
        Ok(true)
    }
}
