//! The application of a history: its tables, the SQL that writes marked rows, and its workflow.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::events::{Link, Subject};
use super::operator::{POLICY, REGION, STORE};
use super::oracle::MarkedRow;

pub const SCHEMA_SQL: &str = "
    CREATE TABLE customer (id serial PRIMARY KEY, email text, phone text, no_sale bool, no_calls bool, note text);
    CREATE TABLE purchase (customer_id int REFERENCES customer, note text, id serial PRIMARY KEY);
    CREATE TABLE message (sender int REFERENCES customer, recipient int REFERENCES customer, note text);
    CREATE TABLE newsletter (email text, note text);
    CREATE TABLE invoice (customer_id int, note text)";
pub const BILLING_DATABASE: &str = "billing";
pub const BILLING_SCHEMA_SQL: &str =
    "CREATE TABLE payer (customer_id int, note text); CREATE TABLE receipt (email text, note text)";
/// The tables whose rows have an address and no customer ID.
pub const ADDRESS_TABLES: [&str; 2] = ["newsletter", "receipt"];
/// Stands for the customers of another tenant, who never submit a request.
const STRANGER: Subject = Subject::MAX;
pub const ACCOUNTS_SQL: &str = "SELECT id, email, phone FROM customer ORDER BY id";
/// Selects the data subjects who have an account, with their opt-out flags: `1 2-sale 3-calls`.
pub const CUSTOMERS_SQL: &str = "SELECT string_agg(concat(right(phone, 4)::int, CASE WHEN no_sale THEN '-sale' END, \
    CASE WHEN no_calls THEN '-calls' END), ' ' ORDER BY id) FROM customer";

/// A row of `customer`.
#[derive(Clone, Debug)]
pub struct Account {
    pub subject: Subject,
    pub id: String,
    pub email: String,
    pub phone: String,
}

impl Account {
    /// Parses a line of [`ACCOUNTS_SQL`]. The telephone number ends with the data subject's number.
    pub fn parse(line: &str) -> Self {
        let [id, email, phone] = Vec::from_iter(line.split('|').map(str::to_owned))
            .try_into()
            .unwrap();
        Self {
            subject: phone[phone.len() - 4..].parse().unwrap(),
            id,
            email,
            phone,
        }
    }

    pub fn formatted_phone(&self) -> String {
        format!("+1 (415) 555-{:04}", self.subject)
    }
}

pub fn first_address(subject: Subject) -> String {
    format!("first-{subject}@example.com")
}

/// What the application has written. A restore rewinds it.
#[derive(Clone, Default)]
pub struct Data {
    pub rows: Vec<MarkedRow>,
    /// The tables that migrations have added.
    pub added_tables: BTreeMap<String, Link>,
    /// The data subjects who share an address, each with the other one.
    pub housemates: BTreeMap<Subject, Subject>,
    pub has_billing: bool,
}

impl Data {
    /// Records a new row, and returns its marker as a SQL literal. `now` is the event's position.
    fn mark(&mut self, table: &str, owners: &[Subject], now: usize) -> String {
        let marker = format!("marker-{now}-{}-end", self.rows.len());
        self.rows.push(MarkedRow {
            marker: marker.clone(),
            table: table.to_owned(),
            owners: owners.to_vec(),
            written_at: now,
        });
        format!("'{marker}'")
    }

    /// Returns the data subjects to whom the rows under this one's address belong.
    fn address_owners(&self, subject: Subject) -> Vec<Subject> {
        let housemate = self.housemates.get(&subject).copied();
        [subject].into_iter().chain(housemate).collect()
    }

    /// Returns the SQL that signs a data subject up with the address of an existing account.
    pub fn share_address_sql(&mut self, subject: Subject, other: &Account, now: usize) -> String {
        self.housemates.insert(subject, other.subject);
        self.housemates.insert(other.subject, subject);
        for row in &mut self.rows {
            if ADDRESS_TABLES.contains(&&*row.table) && row.owners == [other.subject] {
                row.owners.push(subject);
            }
        }
        self.customer_sql(subject, &other.email, now)
    }

    fn customer_sql(&mut self, subject: Subject, email: &str, now: usize) -> String {
        let marker = self.mark("customer", &[subject], now);
        format!(
            "INSERT INTO customer (email, phone, note) VALUES ('{email}', '+1415555{subject:04}', {marker});"
        )
    }

    pub fn sign_up_sql(&mut self, subject: Subject, now: usize) -> String {
        let email = first_address(subject);
        let customer = self.customer_sql(subject, &email, now);
        let marker = self.mark("newsletter", &[subject], now);
        format!("{customer} INSERT INTO newsletter VALUES ('{email}', {marker})")
    }

    /// Returns the SQL that adds a row for each account to a table with the columns
    /// `(customer_id, note)`.
    pub fn fill_sql(&mut self, table: &str, accounts: &[Account], now: usize) -> String {
        let inserts = Vec::from_iter(accounts.iter().map(|account| {
            let marker = self.mark(table, &[account.subject], now);
            format!("INSERT INTO {table} VALUES ({}, {marker});", account.id)
        }));
        inserts.concat()
    }

    /// Returns the SQL that adds the accounts to the billing database.
    pub fn billing_sql(&mut self, accounts: &[Account], now: usize) -> String {
        let receipts = Vec::from_iter(accounts.iter().map(|account| {
            let marker = self.mark("receipt", &self.address_owners(account.subject), now);
            format!(
                "INSERT INTO receipt VALUES ('{}', {marker});",
                account.email
            )
        }));
        receipts.concat() + &self.fill_sql("payer", accounts, now)
    }

    pub fn message_sql(&mut self, from: &Account, to: &Account, now: usize) -> String {
        let marker = self.mark("message", &[from.subject, to.subject], now);
        format!(
            "INSERT INTO message VALUES ({}, {}, {marker})",
            from.id, to.id
        )
    }

    pub fn add_table_sql(&mut self, link: Link, accounts: &[Account], now: usize) -> String {
        let (prefix, columns) = match link {
            Link::NoForeignKey => ("login", "customer_id int, note text"),
            Link::SetNull => (
                "ticket",
                "customer_id int REFERENCES customer ON DELETE SET NULL, note text",
            ),
            Link::Cascade => (
                "trade",
                "customer_id int REFERENCES customer ON DELETE CASCADE, note text, \
                 partner_id int REFERENCES customer ON DELETE CASCADE",
            ),
            Link::PartOfKey => (
                "member",
                "id int, note text, tenant_id int DEFAULT 1, PRIMARY KEY (tenant_id, id)",
            ),
            Link::ThroughPurchase => ("review", "customer_id int, note text, purchase_id int"),
        };
        let table = format!("{prefix}_{now}");
        let mut sql = format!("CREATE TABLE {table} ({columns});");
        match link {
            Link::NoForeignKey | Link::SetNull => sql += &self.fill_sql(&table, accounts, now),
            Link::Cascade => {
                for [a, b] in accounts.as_chunks().0 {
                    let marker = self.mark(&table, &[a.subject, b.subject], now);
                    sql += &format!("INSERT INTO {table} VALUES ({}, {marker}, {});", a.id, b.id);
                }
            }
            Link::PartOfKey => {
                sql += &self.fill_sql(&table, accounts, now);
                for account in accounts {
                    let marker = self.mark(&table, &[STRANGER], now);
                    sql += &format!("INSERT INTO {table} VALUES ({}, {marker}, 2);", account.id);
                }
            }
            Link::ThroughPurchase => {
                sql += &self.fill_sql(&table, accounts, now);
                sql += &format!(
                    "UPDATE {table} t SET purchase_id = p.id FROM purchase p WHERE p.customer_id = t.customer_id"
                );
            }
        }
        self.added_tables.insert(table, link);
        sql
    }
}

pub fn change_address_sql(table: &str, account: &Account, address: &str) -> String {
    format!(
        "UPDATE {table} SET email = '{address}' WHERE lower(email) = lower('{}');",
        account.email
    )
}

/// The choices in the workflow's manifest. A restore does not rewind them.
pub struct Manifest {
    pub target: String,
    /// The name of the identifier that holds `customer.id`.
    pub id: String,
    pub former_ids: Vec<String>,
    pub covered_tables: Vec<String>,
    /// The tables that the data map declares to have no personal data.
    pub impersonal_tables: Vec<String>,
    pub has_phone_rule: bool,
    /// Whether the manifest has `spec.resolve`. The shortest one does not.
    pub has_lookup: bool,
    /// The omissions at `target` that are accepted for the moment.
    pub accepted: Vec<String>,
}

impl Manifest {
    pub fn new() -> Self {
        Self {
            target: "shop".into(),
            id: "customerId".into(),
            former_ids: Vec::new(),
            covered_tables: Vec::new(),
            impersonal_tables: Vec::new(),
            has_phone_rule: false,
            has_lookup: false,
            accepted: Vec::new(),
        }
    }

    /// Returns the rules for a table that a migration has added.
    fn rules_for(&self, table: &String, link: Link) -> Vec<Value> {
        let by_id = |column: &str| json!({"table": table, "where": {column: self.id}});
        match (link, self.covered_tables.contains(table)) {
            // The first rule for this table overlooks the other tenant.
            (Link::PartOfKey, false) => vec![by_id("id")],
            (_, false) => Vec::new(),
            (Link::PartOfKey, true) => {
                vec![json!({"table": table, "where": {"id": self.id}, "only": {"tenant_id": "1"}})]
            }
            (Link::Cascade, true) => vec![by_id("customer_id"), by_id("partner_id")],
            (Link::ThroughPurchase, true) => {
                vec![json!({"table": table, "follow": {"purchase_id": "purchase"}})]
            }
            (Link::NoForeignKey | Link::SetNull, true) => {
                vec![json!({"table": table, "follow": {"customer_id": "customer"}})]
            }
        }
    }

    /// Returns the workflow's spec. It has no field that only makes the workflow safer.
    pub fn to_spec(&self, data: &Data) -> Value {
        let id = &self.id;
        let mut erase = vec![
            json!({"table": "customer", "where": {"id": id}}),
            json!({"table": "message", "where": {"sender": id}}),
            json!({"table": "message", "where": {"recipient": id}}),
            json!({"table": "newsletter", "where": {"email": "email"}}),
            json!({"table": "purchase", "follow": {"customer_id": "customer"}}),
        ];
        if !self.has_lookup {
            erase.push(json!({"table": "customer", "where": {"email": "email"}}));
        }
        for (table, link) in &data.added_tables {
            erase.extend(self.rules_for(table, *link));
        }
        let mut opt_out = vec![
            json!({"purposes": ["sale"], "table": "customer", "where": {"id": id}, "set": {"no_sale": "true"}}),
        ];
        opt_out.extend(self.has_phone_rule.then(|| {
            json!({"purposes": ["marketing"], "table": "customer", "where": {"phone": "phone"},
                   "compare": [{"column": "phone", "like": "Telephone"}], "set": {"no_calls": "true"}})
        }));
        let retain =
            json!([{"table": "invoice", "where": {"customer_id": id}, "basis": "Tax Code 147"}]);
        let mut rules = json!({"storeRef": {"name": STORE}, "erase": erase, "optOut": opt_out, "retain": retain});
        // A rule with `only` leaves the other tenant's rows undeclared.
        let filtered = erase.iter().filter(|rule| rule.get("only").is_some());
        let declared: Vec<Value> = filtered
            .filter_map(|rule| rule["table"].as_str())
            .chain(self.impersonal_tables.iter().map(String::as_str))
            .map(|table| json!({"table": table, "subjectData": "None"}))
            .collect();
        if !declared.is_empty() {
            rules["dataMap"] = json!(declared);
        }
        let mut targets =
            vec![json!({"name": self.target, "type": "PostgreSQL", "postgresql": rules})];
        let mut accepted = self.accepted.clone();
        if data.has_billing {
            let erase = json!([{"table": "payer", "where": {"customer_id": id}}, {"table": "receipt", "where": {"email": "email"}}]);
            targets.push(url_target(BILLING_DATABASE, json!({"erase": erase})));
            accepted.push("database billing".into());
        }
        let accepted = Vec::from_iter(accepted.iter().map(
            |name| json!({"target": self.target, "omission": name, "reason": "ErasedSeparately"}),
        ));
        let former: Vec<_> = self
            .former_ids
            .iter()
            .map(|name| json!({"name": name, "renamedTo": id}))
            .collect();
        let mut spec = json!({
            "ledgerRef": {"name": STORE}, "residencyPolicyRef": {"name": POLICY}, "regimes": ["eu-gdpr"],
            "identifiers": [id, "email", "phone"], "formerIdentifiers": former, "targets": targets,
            "acceptedOmissions": accepted, "workers": {"pools": [{"region": REGION, "max": 1}]},
        });
        if self.has_lookup {
            spec["resolve"] = json!({"target": self.target, "table": "customer", "where": {"email": "email"}, "yields": {id: "id"}});
        }
        spec
    }
}

/// Returns a PostgreSQL target with these rules, whose URL is in the Secret of the same name.
pub fn url_target(name: &str, mut rules: Value) -> Value {
    rules.as_object_mut().unwrap().remove("storeRef");
    rules["urlFrom"] = json!({"secretKeyRef": {"name": name, "key": "url"}});
    json!({"name": name, "type": "PostgreSQL", "region": REGION, "postgresql": rules})
}
