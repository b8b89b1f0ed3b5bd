//! Tests `domicile discover --url-env` as a CI job runs it: without a kubeconfig, and as a role
//! that can only read.

use std::fs::File;
use std::process::Command;

use serde_json::{Value, json};

use super::postgres::{PostgresFixture, postgres_with_schema};
use super::suite::{erase, erase_ok, identifiers};
use crate::postgres_server::PORT;
use crate::servers::domicile_binary;

const PASSWORD: &str = "hunter2";
const EMAIL: &str = "eva@example.com";
const CHECK: &str = "--url-env DB --ca-file ca.crt --check -";
const DRY_RUN: &str = "--url-env DB --ca-file ca.crt --dry-run workflow.json --identifier email";

struct CiJob(PostgresFixture);

impl CiJob {
    async fn start(schema: &str) -> Self {
        let role = format!("CREATE ROLE ci LOGIN PASSWORD '{PASSWORD}' IN ROLE pg_read_all_data");
        Self(postgres_with_schema(&format!("{role}; {schema}")).await)
    }

    /// Saves a workflow as `workflow.json`, and returns it.
    fn save_workflow(&self, rules: &Value) -> Value {
        self.save_target(&json!({ "erase": rules }))
    }

    fn save_target(&self, postgresql: &Value) -> Value {
        let workflow = json!({ "kind": "RightsWorkflow", "metadata": { "name": "w" },
            "spec": { "targets": [{ "name": "app", "type": "PostgreSQL", "postgresql": postgresql }] } });
        std::fs::write(
            self.0.tls_dir.path().join("workflow.json"),
            workflow.to_string(),
        )
        .unwrap();
        workflow
    }

    /// Runs the command, checks its exit status and a part of its output, and returns its standard
    /// output.
    #[track_caller]
    fn run(&self, arguments: &str, input: &str, status: i32, expected: &str) -> String {
        let dir = self.0.tls_dir.path();
        std::fs::write(dir.join("input"), input).unwrap();
        let url = format!(
            "postgresql://ci:{PASSWORD}@{}:{PORT}/app",
            self.0.server.address
        );
        let output = Command::new(domicile_binary())
            .arg("discover")
            .args(arguments.split_whitespace())
            .current_dir(dir)
            .env_clear()
            .env("KUBECONFIG", dir.join("missing"))
            .env("WRONG", url.replace('@', "x@"))
            .env("DB", url)
            .stdin(File::open(dir.join("input")).unwrap())
            .output()
            .unwrap();
        let stdout = String::from_utf8(output.stdout).unwrap();
        let text = format!("{stdout}{}", String::from_utf8_lossy(&output.stderr));
        assert_eq!(output.status.code(), Some(status), "{arguments}: {text}");
        assert!(text.contains(expected), "{arguments}: {text}");
        for forbidden in [PASSWORD, EMAIL, "\u{1b}"] {
            assert!(!text.contains(forbidden), "{arguments}: {text:?}");
        }
        stdout
    }
}

/// Returns the rows of a dry run's table, without alignment.
fn table_rows(output: &str) -> Vec<String> {
    let rows = output.lines().filter(|line| line.starts_with(' ')).skip(1);
    rows.map(|row| Vec::from_iter(row.split_whitespace()).join(" "))
        .collect()
}

fn assert_check_covers_withhold_and_unknown_fields(job: &CiJob, draft: &str) {
    for (field, entry, status, expected) in [
        ("withhold", "users.email", 0, "no drift"),
        ("withhold", "users.pin", 3, "withhold entry users.pin"),
        ("disclose", "users.pin", 3, "entry users.pin"),
        ("withold", "users.email", 3, "withold: unknown field"),
    ] {
        let mut workflow: Value = serde_yaml::from_str(draft).unwrap();
        workflow["spec"]["targets"][0][field] = json!([entry]);
        job.run(CHECK, &workflow.to_string(), status, expected);
    }
}

fn assert_check_covers_resolve_and_opt_out(job: &CiJob, draft: &str) {
    let mut workflow: Value = serde_yaml::from_str(draft).unwrap();
    for (target, yielded, (column, value), status, expected) in [
        ("app", "id", ("do_not_sell", "true"), 0, "no drift"),
        (
            "crm",
            "pk",
            ("do_not_sell", "true"),
            3,
            "target crm is not in spec.targets",
        ),
        (
            "app",
            "pk",
            ("do_not_sell", "true"),
            3,
            "spec.resolve cannot be applied: table users has no column pk",
        ),
        (
            "app",
            "id",
            ("no_sale", "true"),
            3,
            "error: optOut: table users has no column no_sale",
        ),
        (
            "app",
            "id",
            ("do_not_sell", "maybe"),
            3,
            "not valid for the column's type",
        ),
    ] {
        workflow["spec"]["resolve"] = json!({ "target": target, "table": "users",
            "where": { "email": "email" }, "yields": { "userId": yielded } });
        workflow["spec"]["targets"][0]["postgresql"]["optOut"] = json!([{ "purposes": ["sale"],
            "table": "users", "where": { "id": "userId" }, "set": { column: value } }]);
        job.run(CHECK, &workflow.to_string(), status, expected);
    }
    let rules = &mut workflow["spec"]["targets"][0]["postgresql"];
    rules["optOut"][0]["set"] = json!({ "do_not_sell": "true" });
    rules["optOut"][0]["compare"] = json!([{ "column": "id", "like": "Exact" }]);
    job.run(CHECK, &workflow.to_string(), 0, "users.id more strictly");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn draft_passes_check_until_schema_drifts() {
    let job = CiJob::start(
        "REVOKE pg_read_all_data FROM ci;
         CREATE TABLE users (id int PRIMARY KEY, email text, do_not_sell boolean);
         CREATE TABLE sessions (id int PRIMARY KEY, user_id int NOT NULL REFERENCES users)",
    )
    .await;
    let server = &job.0.server;
    let draft = job.run(
        "--url-env DB --ca-file ca.crt --subject users",
        "",
        0,
        "Active rules: 2.",
    );
    job.run(CHECK, &draft, 0, "no drift");

    assert_check_covers_resolve_and_opt_out(&job, &draft);
    assert_check_covers_withhold_and_unknown_fields(&job, &draft);

    server.execute("CREATE TABLE leads (email text)").await;
    job.run(CHECK, &draft, 3, "omission `leads`");
    let mut accepted: Value = serde_yaml::from_str(&draft).unwrap();
    accepted["spec"]["acceptedOmissions"] =
        json!([{ "target": "app", "omission": "leads", "reason": "NobodyInIt" }]);
    let accepted = accepted.to_string();
    job.run(CHECK, &accepted, 0, "no drift");

    for (column, status, expected) in [("email", 0, "no drift"), ("mail", 3, "no column mail")] {
        let mut retained: Value = serde_yaml::from_str(&draft).unwrap();
        retained["spec"]["targets"][0]["postgresql"]["retain"] =
            json!([{ "table": "leads", "where": { column: "email" }, "basis": "law" }]);
        job.run(CHECK, &retained.to_string(), status, expected);
    }

    for (migration, expected) in [
        (
            "ALTER TABLE users RENAME id TO pk",
            "error: table users has no column id",
        ),
        (
            "ALTER TABLE sessions RENAME TO \"a\u{1b}[2J\"",
            "error: there is no table sessions",
        ),
    ] {
        server.execute(migration).await;
        job.run(CHECK, &accepted, 3, expected);
    }
    let tenants =
        job.save_workflow(&json!([{ "table": "t_*.users", "where": { "email": "email" } }]));
    job.run(
        CHECK,
        &tenants.to_string(),
        3,
        "error: no schema has a table",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_input_fails_with_remedy_and_without_result() {
    let job = CiJob::start("CREATE TABLE users (id int PRIMARY KEY, email text); ALTER TABLE users ENABLE ROW LEVEL SECURITY").await;
    job.save_workflow(&json!([{ "table": "users", "where": { "email": "email" } }]));
    let url = format!("postgresql://ci:{PASSWORD}@{}/app", job.0.server.address);
    for (arguments, input, status, expected) in [
        ("--url-env UNSET", "", 1, "UNSET is not set"),
        (&format!("--url-env {url}"), "", 1, "the variable's name"),
        (&url, "", 1, "the variable's name"),
        ("--url-env DB", "", 1, "--ca-file"),
        (
            "--url-env WRONG --ca-file ca.crt",
            "",
            1,
            "rejected the login",
        ),
        ("--url-env DB --ca-file ca.crt", "", 1, "users"),
        (CHECK, "", 1, "found no RightsWorkflow"),
        (DRY_RUN, "", 1, "no value for email"),
        (DRY_RUN, " \n", 1, "is empty"),
        (DRY_RUN, EMAIL, 1, "BYPASSRLS"),
        (
            &DRY_RUN.replace("email", EMAIL),
            "",
            1,
            "the rules use: email",
        ),
        (&DRY_RUN.replace("workflow.json", "-"), "", 1, "pass a file"),
        (&format!("{CHECK} --subject users"), "", 2, "cannot be used"),
        ("--url-env DB --dry-run -", "", 2, "--identifier"),
    ] {
        assert_eq!(job.run(arguments, input, status, expected), "");
    }
}

/// Eva is user 1. Posts 1 and 100 have the same position in different partitions, and comments 1
/// and 2 form a cycle. Triggers record what an erasure really changes.
const FORUM: &str = "
    CREATE TABLE address (id int PRIMARY KEY);
    CREATE TABLE users (id int PRIMARY KEY, email text, address_id int REFERENCES address);
    CREATE TABLE post (id int PRIMARY KEY, user_id int REFERENCES users, editor int REFERENCES users ON DELETE CASCADE) PARTITION BY RANGE (id);
    CREATE TABLE post_a PARTITION OF post FOR VALUES FROM (0) TO (100);
    CREATE TABLE post_b PARTITION OF post DEFAULT;
    CREATE TABLE comment (id int PRIMARY KEY, post_id int REFERENCES post ON DELETE CASCADE, reply_to int REFERENCES comment ON DELETE CASCADE);
    CREATE TABLE old_comment () INHERITS (comment);
    CREATE TABLE \"Link's\" (\"to %I\" int REFERENCES comment ON DELETE SET NULL) PARTITION BY LIST (\"to %I\");
    CREATE TABLE link_a PARTITION OF \"Link's\" DEFAULT;
    CREATE TABLE card (email text, number text UNIQUE);
    CREATE TABLE payment (card text REFERENCES card (number) ON UPDATE CASCADE);
    CREATE TABLE dispute (user_id int REFERENCES users);
    INSERT INTO address VALUES (1);
    INSERT INTO users VALUES (1, 'Eva@Example.com', 1), (2, 'bob@example.com', 1);
    INSERT INTO post VALUES (1, 1, 1), (100, 2, 1), (101, 1, 2);
    INSERT INTO comment VALUES (1, 1, 2), (2, 100, 1), (3, 100, 2), (4, 100, NULL);
    INSERT INTO old_comment VALUES (5, 1, 1);
    INSERT INTO \"Link's\" VALUES (3), (4);
    -- The address is split, because this statement is logged and the test searches the logs for it.
    INSERT INTO card VALUES ('eva' || '@example.com', '1'), ('eva' || '@example.com', NULL), ('bob@example.com', '2');
    INSERT INTO payment VALUES ('1'), ('1'), ('2');
    INSERT INTO dispute VALUES (1);
    CREATE TABLE changes (operation text);
    CREATE FUNCTION record() RETURNS trigger SECURITY DEFINER LANGUAGE plpgsql AS 'BEGIN INSERT INTO changes VALUES (TG_OP); RETURN NULL; END';
    DO $$ DECLARE t regclass; BEGIN FOR t IN SELECT oid FROM pg_class WHERE relkind = 'r' AND relnamespace = 'public'::regnamespace LOOP
      EXECUTE format('CREATE TRIGGER record AFTER UPDATE OR DELETE ON %s FOR EACH ROW EXECUTE FUNCTION record()', t);
    END LOOP; END $$";

fn assert_dry_run_applies_retain_rules(job: &CiJob) {
    let posts = json!({ "table": "post", "where": { "user_id": "userId" }, "basis": "law" });
    let comments = json!({ "table": "comment", "follow": { "post_id": "post" }, "basis": "law" });
    let mut users = json!({ "table": "users", "where": { "email": "email" } });
    let arguments = format!("{DRY_RUN} --identifier userId=1");
    // Workers refuse these rules even for a data subject without rows.
    job.save_target(&json!({ "erase": [users], "retain": [posts] }));
    job.run(&arguments, "nobody", 3, "retained rows of post, because");

    users["clearColumns"] = json!(["email"]);
    job.save_target(&json!({ "erase": [users], "retain": [posts, comments] }));
    job.run(DRY_RUN, EMAIL, 1, "userId");
    assert_eq!(
        table_rows(&job.run(&arguments, "Eva@Example.com", 0, "Rows to delete: 0.")),
        [
            "users rule 1 clear 1",
            "post retain rule 1 keep (retained) 2",
            "comment retain rule 2 keep (retained) 2",
        ]
    );

    let erase = json!({ "table": "dispute", "where": { "user_id": "email" } });
    let mut retain = erase.clone();
    retain["basis"] = json!("law");
    job.save_target(&json!({ "erase": [erase], "retain": [retain] }));
    job.run(DRY_RUN, "1", 3, "deletes retained rows of dispute");
    retain["onyl"] = json!({ "user_id": "2" });
    job.save_target(&json!({ "erase": [erase], "retain": [retain] }));
    job.run(DRY_RUN, "1", 1, "onyl: unknown field");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dry_run_predicts_erasure_without_locking_rows() {
    let job = CiJob::start(FORUM).await;
    let rules = json!([
        { "table": "users", "where": { "email": "email" }, "compare": [{ "column": "email", "like": "AnyCase" }] },
        { "table": "post", "follow": { "editor": "users" }, "clearColumns": ["editor"] },
        { "table": "post", "follow": { "user_id": "users" } },
        { "table": "address", "referencedBy": { "address_id": "users" } },
        { "table": "card", "where": { "email": "email" }, "clearColumns": ["number"] },
    ]);
    assert_dry_run_applies_retain_rules(&job);
    job.save_workflow(&rules);
    let connector = job
        .0
        .connector_for_rules(serde_json::from_value(rules).unwrap());
    let (server, eva) = (&job.0.server, [identifiers(&[("email", EMAIL)])]);
    let blocked = job.run(
        &format!("{DRY_RUN}={EMAIL}"),
        "",
        3,
        "The erasure would fail",
    );
    assert!(
        table_rows(&blocked).contains(&"dispute foreign key (user_id) block 1".to_owned()),
        "{blocked}"
    );
    assert!(
        !erase(&*connector, &eva)
            .await
            .is_ok_and(|results| results[0].is_ok())
    );
    server.execute("TRUNCATE dispute").await;

    // This lock conflicts with every write and row lock.
    let admin = server.connect_as_superuser().await;
    admin
        .batch_execute("BEGIN; LOCK users, post, comment, card IN EXCLUSIVE MODE")
        .await
        .unwrap();
    let output = job.run(DRY_RUN, &format!("{EMAIL}\r\n"), 0, "Target w/app");
    admin.batch_execute("COMMIT").await.unwrap();
    assert_eq!(
        table_rows(&output),
        [
            "users rule 1 delete 1",
            "post rule 2 clear 1",
            "post rule 3 delete 2",
            "address rule 4 delete 0",
            "address rule 4 keep (shared) 1",
            "card rule 5 clear 1",
            "payment foreign key (card) clear 2",
            "comment foreign key (post_id) delete 1",
            "comment foreign key (reply_to) delete 2",
            "Link's foreign key (to %I) clear 1",
        ]
    );
    erase_ok(&*connector, &eva).await;
    let totals_sql = "SELECT format('Rows to delete: %s. Rows to clear: %s.', count(*) FILTER (WHERE operation = 'DELETE'), \
        count(*) FILTER (WHERE operation = 'UPDATE')) FROM changes";
    assert_eq!(
        output.lines().last().unwrap(),
        server.query_value(totals_sql).await
    );
    job.run(DRY_RUN, EMAIL, 0, "Rows to delete: 0. Rows to clear: 0.");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dry_run_sums_tenants_and_does_not_count_views_as_deleted() {
    // More tenants than fit into one statement.
    let tenants = (0..70).map(|n| {
        format!(
            "CREATE SCHEMA t_{n} CREATE TABLE users (id int PRIMARY KEY, email varchar(99))
               CREATE TABLE note (user_id int REFERENCES users ON DELETE CASCADE);
             INSERT INTO t_{n}.users VALUES (1, '{EMAIL}'), (2, 'bob'); INSERT INTO t_{n}.note VALUES (1), (1), (2);"
        )
    });
    let job = CiJob::start(
        &(String::from_iter(tenants) + "CREATE MATERIALIZED VIEW list AS TABLE t_0.users"),
    )
    .await;
    let rule = |table| json!({ "table": table, "where": { "email": "email" } });
    job.save_workflow(&json!([rule("t_*.users"), rule("list")]));
    assert_eq!(
        table_rows(&job.run(DRY_RUN, EMAIL, 0, "Rows to delete: 210.")),
        [
            "t_*.users rule 1 delete 70",
            "list rule 2 await refresh 1",
            "t_*.note foreign key (user_id) delete 140"
        ]
    );
    let mut retained = rule("t_*.users");
    retained["basis"] = json!("law");
    job.save_target(&json!({ "erase": [rule("list")], "retain": [retained] }));
    job.run(DRY_RUN, EMAIL, 0, "keep (retained)  70");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_rejects_what_the_api_server_or_the_operator_would() {
    let job = CiJob::start("CREATE TABLE users (id int PRIMARY KEY, email text)").await;
    let draft = job.run("--url-env DB --ca-file ca.crt --subject users", "", 0, "");
    let with_rules = |rules: Value| {
        let mut workflow: Value = serde_yaml::from_str(&draft).unwrap();
        json_patch::merge(&mut workflow["spec"]["targets"][0]["postgresql"], &rules);
        workflow.to_string()
    };
    let rules = vec![json!({"table": "users", "where": {"id": "userId"}}); 71];
    for (rules, expected) in [
        (
            json!({"erase": rules}),
            "at most 64: move the rules to a file",
        ),
        (
            json!({"erase": [{"table": "users"}]}),
            "set where, follow or referencedBy",
        ),
        (json!({"erase": null}), "set either erase or rulesFrom"),
        (
            json!({"dataMap": [{"table": "log", "subjectData": "Retained"}]}),
            "needs a legal basis",
        ),
    ] {
        job.run(CHECK, &with_rules(rules), 3, expected);
    }

    let file = json!({"erase": rules, "dataMap": []}).to_string();
    let digest = domicile::operator::workflow::rules_file::digest(&file);
    let source = json!({"configMapKeyRef": {"name": "rules", "key": "app.yaml"}, "sha256": digest});
    let workflow = with_rules(json!({"erase": null, "dataMap": null, "rulesFrom": source}));
    job.run(CHECK, &workflow, 3, "pass the file with --rules-file");
    let config_map =
        json!({"kind": "ConfigMap", "metadata": {"name": "rules"}, "data": {"app.yaml": file}});
    job.run(
        CHECK,
        &format!("{config_map}\n---\n{workflow}"),
        0,
        "no drift",
    );
    std::fs::write(job.0.tls_dir.path().join("app.yaml"), file + "\n").unwrap();
    job.run(
        &format!("{CHECK} --rules-file app.yaml"),
        &workflow,
        3,
        "sha256 is not the digest",
    );
}
