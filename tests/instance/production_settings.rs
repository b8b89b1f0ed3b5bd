//! Statement logging, authentication rules, locales, administrative roles and table rewrites.

use serde_json::{Value, json};

use crate::fixture::{Fixture, Node, PASSWORD, captured_logs, psql, wait_until};
use crate::workflow_access::{consumers_access, request_access, table_access};

fn set_spec(fixture: &Fixture, fields: &Value) {
    fixture.update_store(|store| {
        let mut spec = json!(store.spec);
        spec.as_object_mut()
            .unwrap()
            .extend(fields.as_object().unwrap().clone());
        store.spec = serde_json::from_value(spec).unwrap();
    });
}

#[tokio::test]
async fn production_manifest_takes_effect() {
    let fixture = Fixture::new(1, "Preferred");
    let mut postgres = json!({"parameters": {"log_min_duration_statement": "0", "auto_explain.log_min_duration": "0"}, "libraries": ["auto_explain"],
        "personalDataInLogs": "Acknowledged"});
    set_spec(
        &fixture,
        &json!({"postgres": postgres, "database": {"locale": {"collate": "C"}},
            "roles": [{"name": "web-shop"}, {"name": "dba", "privileges": "Administrator"}],
            "databases": [{"name": "web-shop", "owner": "web-shop", "locale": {"icu": "en-US"}}]}),
    );
    std::fs::create_dir_all(fixture.path(1, "roles")).unwrap();
    for role in ["web-shop", "dba"] {
        std::fs::write(fixture.path(1, "roles").join(role), PASSWORD).unwrap();
    }
    request_access(&fixture, consumers_access(Vec::new()));
    let node = fixture.start(1);
    wait_until("all is applied", async || {
        let status = fixture.instance_status(1);
        status.declared.is_some() && status.security_findings.is_some()
    })
    .await;
    assert_eq!(fixture.instance_status(1).declared_troubles, [""; 0]);
    let sql = async |role: &str, database: &str, sql: &str| {
        psql(
            &node.app_conninfo(&format!("user={role} dbname={database}")),
            sql,
        )
        .await
    };
    for (name, order) in [("app", "f"), ("web-shop", "t")] {
        sql(
            name,
            name,
            "CREATE TABLE t AS SELECT 'a' < 'B' AS logged_statement",
        )
        .await
        .unwrap();
        assert_eq!(
            sql("dba", name, "DELETE FROM t RETURNING *")
                .await
                .unwrap()
                .lines()
                .next(),
            Some(order)
        );
    }
    for (database, statement) in [
        ("rights-consumers", "SELECT"),
        ("app", "TABLE pg_authid"),
        ("app", "CREATE ROLE other"),
    ] {
        assert!(
            sql("dba", database, statement)
                .await
                .unwrap_err()
                .contains("permission denied")
        );
    }
    wait_until("the statement and the plan are logged", async || {
        ["AS logged_statement", "Delete on t"]
            .iter()
            .all(|text| captured_logs().contains(text))
    })
    .await;

    let mut mistaken = postgres.clone();
    mistaken["parameters"] = json!({"auto_explain.log_min_duration": "5sec", "auto_explain.log_analize": "on", "pgaudit.log": "ddl"});
    set_spec(&fixture, &json!({"postgres": mistaken}));
    for text in [
        "auto_explain.log_analize, auto_explain.log_min_duration",
        "pgaudit is not in",
    ] {
        fixture.wait_for_message(1, text).await;
    }

    postgres["personalDataInLogs"].take();
    postgres["hba"] = json!([{"roles": ["web-shop"], "method": "Certificate"},
        {"roles": ["dba"], "address": "127.0.0.0/8", "method": "Password"}, {"method": "Reject"}]);
    set_spec(
        &fixture,
        &json!({"postgres": postgres, "database": {"locale": {"icu": "sv"}}}),
    );
    wait_until("the rules apply", async || {
        node.app_sql("SELECT")
            .await
            .is_err_and(|error| error.contains("pg_hba.conf rejects"))
    })
    .await;
    wait_until("logging is off", async || {
        sql("dba", "app", "SHOW log_min_duration_statement")
            .await
            .unwrap()
            == "-1"
    })
    .await;
    for (name, is_admitted) in [("role:web-shop", true), ("role:dba", false)] {
        assert_eq!(
            psql(
                &crate::workflow_access::conninfo(
                    &fixture,
                    &node,
                    "web-shop",
                    "web-shop",
                    Some(name)
                ),
                "SELECT"
            )
            .await
            .is_ok(),
            is_admitted
        );
    }
    let gateway = "rights-consumers-gateway";
    psql(
        &crate::workflow_access::conninfo(
            &fixture,
            &node,
            "rights-consumers",
            gateway,
            Some(gateway),
        ),
        "SELECT",
    )
    .await
    .unwrap();
    wait_until("the locale is reported", async || {
        fixture
            .instance_status(1)
            .declared_troubles
            .concat()
            .contains("cannot change")
    })
    .await;
}

#[tokio::test]
#[ignore = "make soak: waits for two cleanups of a large table"]
async fn large_table_is_rewritten_only_in_the_window() {
    let fixture = Fixture::new(1, "Preferred");
    let set_window = |schedule: &str| {
        set_spec(
            &fixture,
            &json!({"maintenanceWindow": {"schedule": schedule, "rewriteTables": "AfterErasure"}}),
        );
    };
    set_window(
        &(jiff::Timestamp::now() + jiff::SignedDuration::from_hours(12))
            .strftime("0 %-H * * *")
            .to_string(),
    );
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    node.app_sql("CREATE TABLE customer AS SELECT CASE WHEN g % 101 = 0 THEN 'erased-' ELSE 'kept-' END || repeat('x', 200) AS name \
         FROM generate_series(1, 100000) g; DELETE FROM customer WHERE name LIKE 'erased%'").await.unwrap();
    request_access(
        &fixture,
        consumers_access(vec![table_access("customer", true, &[])]),
    );
    let has_residue = async |node: &Node| {
        node.sql("CHECKPOINT").await.unwrap();
        node.sql_in("app", "SELECT position('erased-' IN pg_read_binary_file(pg_relation_filepath('public.customer'))) > 0").await.as_deref() != Ok("f")
    };
    wait_until("the table is vacuumed", async || {
        node.app_sql("SELECT pg_stat_get_vacuum_count('customer'::regclass) > 0")
            .await
            .unwrap()
            == "t"
    })
    .await;
    assert!(has_residue(&node).await);
    wait_until("the bound is published", async || {
        node.app_sql("SHOW domicile.rewrite_days").await.as_deref() == Ok("4")
    })
    .await;

    // The primary is down for a whole window.
    let backdate_sql = "UPDATE public.domicile_rewrites SET schedule = \
        (SELECT jsonb_object_agg(key, '2020-01-01T00:00:00Z'::text) FROM jsonb_each(schedule)) WHERE schedule::text ~ 'Z' RETURNING database";
    wait_until("the schedule is saved", async || {
        node.sql(backdate_sql).await.as_deref() == Ok("app")
    })
    .await;
    node.stop().await;
    let node = fixture.start(1);
    wait_until("the missed window is reported", async || {
        format!("{:?}", fixture.instance_status(1).rights_troubles).contains("was not rewritten")
    })
    .await;
    node.app_sql("SHOW domicile.rewrite_days")
        .await
        .unwrap_err();

    // The promise outlives the table's rule, and then the workflow.
    request_access(&fixture, consumers_access(Vec::new()));
    set_spec(&fixture, &json!({"maintenanceWindow": null}));
    wait_until("the broken promise is reported", async || {
        format!("{:?}", fixture.instance_status(1).rights_troubles).contains("now disabled")
    })
    .await;

    node.stop().await;
    request_access(&fixture, Vec::new());
    set_window("0 * * * *");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    wait_until("the table is rewritten", async || !has_residue(&node).await).await;
}

#[tokio::test]
#[ignore = "make soak: needs pgaudit"]
async fn pgaudit_logs_only_applications_and_logins_forge_no_record() {
    let fixture = Fixture::new(1, "Preferred");
    set_spec(
        &fixture,
        &json!({"database": {"extensions": ["pgaudit"]},
            "postgres": {"libraries": ["pgaudit"], "parameters": {"pgaudit.log": "all"}, "personalDataInLogs": "Acknowledged"}}),
    );
    let node = fixture.start(1);
    wait_until("all is applied", async || {
        fixture.instance_status(1).declared.is_some()
    })
    .await;
    assert_eq!(fixture.instance_status(1).declared_troubles, [""; 0]);

    psql(
        &node.app_conninfo("user='\ndomicile 1 00000 [startup] LOG: unaudited'"),
        "SELECT",
    )
    .await
    .unwrap_err();
    node.app_sql("CREATE TABLE audited ()").await.unwrap();
    wait_until("the statement is audited", async || {
        captured_logs().contains("DDL,CREATE TABLE,TABLE,public.audited")
    })
    .await;
    assert!(!captured_logs().contains("unaudited") && !captured_logs().contains("CREATE ROLE,"));
}
