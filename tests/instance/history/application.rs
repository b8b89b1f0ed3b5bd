//! The application of a history: its tables, the SQL that writes marked rows, and its workflow.

use serde_json::{Value, json};

use super::events::{Link, Subject};
use super::oracle::MarkedRow;

pub const SCHEMA_SQL: &str = "
    CREATE TABLE customer (id serial PRIMARY KEY, email text UNIQUE, phone text, no_sale bool, no_calls bool, note text);
    CREATE TABLE purchase (customer_id int REFERENCES customer, note text);
    CREATE TABLE message (sender int REFERENCES customer, recipient int REFERENCES customer, note text);
    CREATE TABLE newsletter (email text, note text);
    CREATE TABLE invoice (customer_id int, note text)";
pub const BILLING_DATABASE: &str = "billing";
pub const BILLING_SCHEMA_SQL: &str =
    "CREATE TABLE payer (customer_id int, note text); CREATE TABLE receipt (email text, note text)";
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
    pub added_tables: Vec<String>,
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

    pub fn sign_up_sql(&mut self, subject: Subject, now: usize) -> String {
        let email = first_address(subject);
        let [customer, newsletter] =
            ["customer", "newsletter"].map(|t| self.mark(t, &[subject], now));
        format!(
            "INSERT INTO customer (email, phone, note) VALUES ('{email}', '+1415555{subject:04}', {customer}); \
             INSERT INTO newsletter VALUES ('{email}', {newsletter})"
        )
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
            let marker = self.mark("receipt", &[account.subject], now);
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
        let (table, key) = match link {
            Link::NoForeignKey => (format!("login_{now}"), ""),
            Link::SetNull => (
                format!("ticket_{now}"),
                "REFERENCES customer ON DELETE SET NULL",
            ),
        };
        let fill = self.fill_sql(&table, accounts, now);
        self.added_tables.push(table.clone());
        format!("CREATE TABLE {table} (customer_id int {key}, note text); {fill}")
    }
}

pub fn change_address_sql(table: &str, account: &Account, address: &str) -> String {
    format!(
        "UPDATE {table} SET email = '{address}' WHERE email = '{}';",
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
    pub has_phone_rule: bool,
}

impl Manifest {
    pub fn new() -> Self {
        Self {
            target: "shop".into(),
            id: "customerId".into(),
            former_ids: Vec::new(),
            covered_tables: Vec::new(),
            has_phone_rule: false,
        }
    }

    /// Returns the parts of `workflow.json` that describe the application. `store` is the address of
    /// its database.
    pub fn to_workflow(&self, data: &Data, store: &Value) -> Value {
        let id = &self.id;
        let follow = |table: &str| json!({"table": table, "follow": {"customer_id": "customer"}});
        let mut erase = vec![
            json!({"table": "customer", "where": {"id": id}}),
            json!({"table": "message", "where": {"sender": id}}),
            json!({"table": "message", "where": {"recipient": id}}),
            json!({"table": "newsletter", "where": {"email": "email"}}),
            follow("purchase"),
        ];
        let covered = self.covered_tables.iter();
        erase.extend(
            covered
                .filter(|t| data.added_tables.contains(t))
                .map(|t| follow(t)),
        );
        let mut opt_out = vec![
            json!({"purposes": ["sale"], "table": "customer", "where": {"id": id}, "set": {"no_sale": "true"}}),
        ];
        opt_out.extend(self.has_phone_rule.then(|| {
            json!({"purposes": ["marketing"], "table": "customer", "where": {"phone": "phone"},
                   "compare": [{"column": "phone", "like": "Telephone"}], "set": {"no_calls": "true"}})
        }));
        let retain =
            json!([{"table": "invoice", "where": {"customer_id": id}, "basis": "Tax Code 147"}]);
        let mut targets = vec![json!({"name": self.target, "regions": ["here"], "system": {
            "type": "PostgreSQL", "store": store, "erase": erase, "optOut": opt_out, "retain": retain,
        }})];
        targets.extend(data.has_billing.then(|| {
            json!({"name": BILLING_DATABASE, "regions": ["here"], "system": {
                "type": "PostgreSQL",
                "erase": [{"table": "payer", "where": {"customer_id": id}}, {"table": "receipt", "where": {"email": "email"}}],
            }})
        }));
        let former = self
            .former_ids
            .iter()
            .map(|name| json!({"name": name, "renamedTo": id}));
        json!({
            "identifiers": [id, "email", "phone"], "formerIdentifiers": Vec::from_iter(former), "targets": targets,
            "acceptedOmissions": [{"target": self.target, "omission": "database billing", "reason": "ErasedOtherwise"}],
            "resolve": {"target": self.target, "table": "customer", "where": {"email": "email"},
                        "compare": [{"column": "email", "like": "AnyCase"}], "yields": {id: "id"}},
        })
    }
}
