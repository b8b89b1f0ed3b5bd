//! Tests rules that are added after the first erasure of a request that is still open.

use serde_json::{Value, json};

use super::deployment::{Deployment, spawn_worker};
use crate::connectors::sql_fixture::SqlFixture;
use crate::servers::poll_until;

const CLINIC: &str = "
    CREATE TABLE patient (id int PRIMARY KEY, name text);
    CREATE TABLE visit (id int PRIMARY KEY, patient_id int NOT NULL REFERENCES patient (id));
    CREATE TABLE lab_result (id int PRIMARY KEY, taken_at int, owner int, finding text);
    CREATE TABLE bill (id int PRIMARY KEY, patient_id int, street text, city text);
    CREATE TABLE letter (id int PRIMARY KEY, recipient int);
    CREATE TABLE page (id int PRIMARY KEY, part_of int);
    CREATE TABLE notice (id int);
    INSERT INTO patient VALUES (6, 'Ida'); INSERT INTO visit VALUES (60, 6); INSERT INTO lab_result VALUES (1, 60, 6, 'anemia');
    INSERT INTO bill VALUES (1, 6, 'High Street', 'Leeds'); INSERT INTO letter VALUES (7, 6); INSERT INTO page VALUES (1, 7)";

/// The map is wrong about `bill.city`. The first erasure leaves the request open, because it lacks four tables.
const FIRST: &str = "
dataMap: [{table: bill, columns: [city], subjectData: None}]
erase:
- {table: patient, where: {id: customerId}, clearColumns: [name]}
- {table: visit, follow: {patient_id: patient}}
- {table: bill, follow: {patient_id: patient}, clearColumns: [patient_id, street]}
";

/// Completes [`FIRST`]. The rules for `letter` and `page` still find their rows.
fn complete(lab_result: &str) -> String {
    let first = FIRST.replace(
        "dataMap: [",
        "dataMap: [{table: notice, subjectData: None}, ",
    );
    format!(
        "{first}- {{table: letter, follow: {{recipient: patient}}}}
- {{table: page, follow: {{part_of: letter}}}}
- {{table: lab_result, {lab_result}}}
"
    )
}

async fn erase_first(app: &SqlFixture) -> (Deployment, String) {
    let mut clinic = Deployment::start(app, FIRST).await;
    let id = clinic.submit(json!({"customerId": "6"})).await;
    clinic.wait_for_state(&id, "in-review").await.unwrap();
    assert_eq!(app.query_value("SELECT count(*) FROM visit").await, "0");
    (clinic, id)
}

/// Returns the names of the request's omissions once it waits under the current rules.
pub async fn wait_for_omissions(clinic: &mut Deployment, id: &str) -> Vec<Value> {
    let target = &clinic.workflow.targets[0];
    let (name, digest) = (&target.name, target.rules_digest());
    clinic
        .wait_for_row(&format!(
            "SELECT FROM ledger.step s JOIN ledger.queue q ON q.id = s.queue WHERE s.rules = '{digest}' AND q.target = '{name}' \
             UNION ALL SELECT FROM ledger.closed"
        ))
        .await;
    let request = clinic.client.get(&format!("/v1/requests/{id}")).await.body;
    assert_eq!(request["state"], "in-review", "{request}");
    let steps = request["steps"].as_array().unwrap().iter();
    let omissions = steps.filter_map(|step| step["omissions"].as_array());
    omissions.flatten().map(|o| o["about"].clone()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_waits_until_a_rule_can_find_the_rows_of_an_erased_parent() {
    let run = async |app: &SqlFixture| {
        let (mut clinic, id) = erase_first(app).await;
        clinic.change(app, &complete("follow: {taken_at: visit}"));
        assert_eq!(
            wait_for_omissions(&mut clinic, &id).await,
            ["unlinked rows of lab_result"]
        );
        let close = format!("/v1/requests/{id}/close");
        assert_eq!(clinic.client.post(&close, &json!({})).await.status, 409);
        let request = clinic.client.get(&format!("/v1/requests/{id}")).await.body;
        let remedy = request["heldUp"]["detail"].as_str().unwrap();
        assert!(
            remedy.contains("erase the unlinked rows of lab_result yourself")
                && !remedy.contains("add rules"),
            "{remedy}"
        );

        clinic.change(app, &complete("where: {owner: customerId}"));
        let request = clinic.wait_for_state(&id, "closed").await.unwrap();
        assert!(!request.to_string().contains("unlinked"), "{request}");
        let remaining = "SELECT (SELECT count(*) FROM lab_result) + (SELECT count(*) FROM page)";
        assert_eq!(app.query_value(remaining).await, "0");
    };
    let [postgresql, mariadb] = SqlFixture::both(CLINIC).await;
    tokio::join!(run(&postgresql), run(&mariadb));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_rule_is_detected_across_renames_of_the_target() {
    let app = SqlFixture::postgresql(CLINIC).await;
    let (mut clinic, id) = erase_first(&app).await;
    for name in ["second", "third"] {
        clinic.rename(&app, name, &complete("follow: {taken_at: visit}"));
        assert_eq!(
            wait_for_omissions(&mut clinic, &id).await,
            ["unlinked rows of lab_result"]
        );
        let request = clinic.client.get(&format!("/v1/requests/{id}")).await.body;
        let remedy = request["heldUp"]["detail"].as_str().unwrap();
        assert!(remedy.contains(&format!("target: {name},")), "{remedy}");
    }
    // A target that is older than a step has not taken over its omissions.
    let step = json!({"target": "shop", "state": "done", "finished_at": "infinity", "evidence": {"lateRules": ["t"]}});
    let listed = format!(
        "SELECT FROM ledger.with_omissions('[{step}]') o WHERE o::text LIKE '%unlinked rows of t%'"
    );
    clinic.wait_for_row(&listed).await;

    clinic.change(&app, &complete("where: {owner: customerId}"));
    let request = clinic.wait_for_state(&id, "closed").await.unwrap();
    assert!(!request.to_string().contains("unlinked"), "{request}");
    assert!(!request.to_string().contains("formerSteps"), "{request}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rename_with_unchanged_rules_delays_no_request() {
    let schema = "CREATE TABLE patient (id int PRIMARY KEY, email text);
        CREATE TABLE sample (id int PRIMARY KEY, taken_at int);
        CREATE TABLE notice (id int);
        INSERT INTO patient VALUES (6, 'ida@example.com'); INSERT INTO sample VALUES (7, 6)";
    let app = SqlFixture::postgresql(schema).await;
    let first = "erase:\n- {table: patient, where: {email: email}}\n";
    let mut clinic = Deployment::start(&app, first).await;
    let id = clinic.submit(json!({"email": "ida@example.com"})).await;
    clinic.wait_for_state(&id, "in-review").await.unwrap();

    // The added rule finds its rows by the recorded key, which does not outlast the rename.
    let second = format!("{first}- {{table: sample, follow: {{taken_at: patient}}}}\n");
    clinic.change(&app, &second);
    let digest = clinic.workflow.targets[0].rules_digest();
    let published = format!("SELECT FROM ledger.target WHERE rules = '{digest}'");
    clinic.wait_for_row(&published).await;
    let retry = format!("/v1/requests/{id}/retry");
    assert_eq!(clinic.client.post(&retry, &json!({})).await.status, 200);
    assert_eq!(wait_for_omissions(&mut clinic, &id).await, ["notice"]);
    assert_eq!(app.query_value("SELECT count(*) FROM sample").await, "0");

    let declared = format!("{second}dataMap: [{{table: notice, subjectData: None}}]");
    clinic.rename(&app, "second", &declared);
    let request = clinic.wait_for_state(&id, "closed").await.unwrap();
    assert_eq!(request["steps"][1]["target"], "second", "{request}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_waits_although_the_result_of_the_erasure_that_deleted_the_parent_was_lost() {
    let refuse_results = "
        CREATE FUNCTION public.refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE query_canceled; END';
        CREATE TRIGGER refuse BEFORE UPDATE ON ledger.step FOR EACH ROW
        WHEN (OLD.state = 'leased' AND NEW.state = 'done') EXECUTE FUNCTION public.refuse()";
    let run = async |earlier_rules: Option<&str>, loss: &str, name: &str| {
        let app = SqlFixture::postgresql(CLINIC).await;
        let mut clinic = Deployment::start(&app, earlier_rules.unwrap_or(FIRST)).await;
        let ledger = clinic.ledger.superuser().await;
        if earlier_rules.is_none() {
            ledger.batch_execute(refuse_results).await.unwrap();
        }
        let id = clinic.submit(json!({"customerId": "6"})).await;
        if earlier_rules.is_some() {
            clinic.wait_for_state(&id, "in-review").await.unwrap();
            ledger.batch_execute(refuse_results).await.unwrap();
            clinic.change(&app, FIRST);
            let digest = clinic.workflow.targets[0].rules_digest();
            let published = format!("SELECT FROM ledger.target WHERE rules = '{digest}'");
            clinic.wait_for_row(&published).await;
            let retry = format!("/v1/requests/{id}/retry");
            assert_eq!(clinic.client.post(&retry, &json!({})).await.status, 200);
        }
        let is_erased = async || app.query_value("SELECT count(*) FROM visit").await == "0";
        assert!(poll_until(is_erased).await, "{}", clinic.worker_log());
        clinic.worker.kill().await.unwrap();
        let lose = format!("DROP TRIGGER refuse ON ledger.step; UPDATE ledger.step SET {loss}");
        ledger.batch_execute(&lose).await.unwrap();

        clinic.rename(&app, name, &complete("follow: {taken_at: visit}"));
        clinic.worker = spawn_worker(&clinic.ledger);
        if name != "shop" {
            let published = format!("SELECT FROM ledger.target WHERE name = '{name}'");
            clinic.wait_for_row(&published).await;
            let retire = "SELECT gateway.retire('shop', 'renamed', 'ada', 10)";
            ledger.batch_execute(retire).await.unwrap();
        }
        assert_eq!(
            wait_for_omissions(&mut clinic, &id).await,
            ["unlinked rows of lab_result"]
        );
    };
    let expired_lease = "due_at = now()";
    let failover = "state = 'ready', lease = NULL, worker = NULL, due_at = NULL, claimed_at = NULL, attempts = 0, timeline = timeline + 1";
    let keeps_visits = FIRST
        .replace("- {table: visit, follow: {patient_id: patient}}\n", "")
        .replace(
            "dataMap: [",
            "dataMap: [{table: visit, subjectData: None}, ",
        );
    tokio::join!(
        run(None, expired_lease, "shop"),
        run(None, failover, "shop"),
        run(None, expired_lease, "renamed"),
        run(None, failover, "renamed"),
        run(Some(&keeps_visits), expired_lease, "shop")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_waits_although_the_rule_that_deleted_the_parent_was_weakened_or_removed() {
    let schema = "CREATE TABLE patient (id int PRIMARY KEY, name text);
        CREATE TABLE visit (id int PRIMARY KEY, patient_id int REFERENCES patient (id) ON DELETE SET NULL, ward text);
        CREATE TABLE lab_result (id int PRIMARY KEY, taken_at int, finding text);
        CREATE TABLE notice (id int);
        INSERT INTO patient VALUES (6, 'Ida'); INSERT INTO visit VALUES (60, 6, 'B'); INSERT INTO lab_result VALUES (1, 60, 'anemia')";
    let anonymized = "{table: patient, where: {id: customerId}, clearColumns: [name]}";
    let visit = "table: visit, where: {patient_id: customerId}";
    let (notice, lab_result) = (
        "{table: notice, subjectData: None}",
        "{table: lab_result, subjectData: None}",
    );
    let run = async |first: String, last: String, table: &str| {
        let app = SqlFixture::postgresql(schema).await;
        let mut clinic = Deployment::start(&app, &first).await;
        let id = clinic.submit(json!({"customerId": "6"})).await;
        clinic.wait_for_state(&id, "in-review").await.unwrap();
        clinic.change(&app, &last);
        let omissions = wait_for_omissions(&mut clinic, &id).await;
        let late = format!("unlinked rows of {table}");
        assert!(omissions.contains(&json!(late)), "{omissions:?}");

        let acceptance = format!(
            "acceptedOmissions: [{{target: shop, omission: {late}, reason: ErasedSeparately, because: by hand}}]"
        );
        clinic.change(&app, &format!("{last}{acceptance}"));
        clinic.wait_for_state(&id, "closed").await.unwrap();
    };
    // The first rules lack `notice`, which keeps the request open.
    let weakened = run(
        format!("erase: [{anonymized}, {{{visit}}}]"),
        format!(
            "erase: [{anonymized}, {{{visit}, clearColumns: [ward]}}, {{table: lab_result, follow: {{taken_at: visit}}}}]\n\
             dataMap: [{notice}]\n"
        ),
        "lab_result",
    );
    let removed = run(
        "erase: [{table: patient, where: {id: customerId}}]\n\
         dataMap: [{table: visit, subjectData: None}, {table: visit, columns: [patient_id], subjectData: None}]"
            .to_owned(),
        format!("erase: [{{{visit}}}]\ndataMap: [{notice}, {lab_result}, {{table: patient, subjectData: None}}]\n"),
        "visit",
    );
    tokio::join!(weakened, removed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn column_added_to_unlinked_rows_is_an_omission_of_that_request_alone() {
    let app = SqlFixture::postgresql(CLINIC).await;
    let (mut clinic, id) = erase_first(&app).await;
    let rules = complete("where: {owner: customerId}").replace("street]", "street, city]");
    clinic.change(&app, &rules);
    assert_eq!(
        wait_for_omissions(&mut clinic, &id).await,
        ["unlinked rows of bill"]
    );
    app.execute("INSERT INTO patient VALUES (8, 'Bo'); INSERT INTO bill VALUES (2, 8, 'a', 'b')")
        .await;
    clinic.erase(json!({"customerId": "8"})).await.unwrap();

    let acceptance = "acceptedOmissions: [{target: shop, omission: unlinked rows of bill, reason: ErasedOtherwise, because: by hand}]";
    clinic.change(&app, &format!("{rules}{acceptance}"));
    let request = clinic.wait_for_state(&id, "closed").await.unwrap();
    let omission = &request["steps"][0]["omissions"][0];
    assert_eq!(omission["accepted"]["because"], "by hand", "{request}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ledger_reports_a_target_as_checked_only_for_its_current_rules() {
    let mut clinic = Deployment::start(&SqlFixture::postgresql(CLINIC).await, FIRST).await;
    clinic.worker.kill().await.unwrap();
    let ledger = clinic.ledger.superuser().await;
    let checked = async || {
        let sql = "SELECT observer.omissions() -> 'checked' ->> 'shop'";
        let row = ledger.query_one(sql, &[]).await.unwrap();
        row.get::<_, Option<String>>(0)
    };
    assert_eq!(
        checked().await,
        Some(clinic.workflow.targets[0].rules_digest())
    );
    let publish = "SELECT worker.publish_targets(2, '{shop}', '{here}', '{other}')";
    ledger.execute(publish, &[]).await.unwrap();
    assert_eq!(checked().await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn target_without_a_map_keeps_the_parent_until_its_children_have_a_rule() {
    let schema = "CREATE TABLE patient (id int PRIMARY KEY, name text);
        CREATE TABLE visit (id int PRIMARY KEY, patient_id int NOT NULL REFERENCES patient (id));
        CREATE TABLE lab_result (id int PRIMARY KEY, visit_id int, patient_id int, finding text);
        INSERT INTO patient VALUES (6, 'Ida'); INSERT INTO visit VALUES (60, 6); INSERT INTO lab_result VALUES (1, 60, 6, 'anemia')";
    let first = "erase:
- {table: patient, where: {id: customerId}, clearColumns: [name]}
- {table: visit, follow: {patient_id: patient}}
";
    let run = async |app: &SqlFixture| {
        let mut clinic = Deployment::start(app, first).await;
        let id = clinic.submit(json!({"customerId": "6"})).await;
        clinic
            .wait_for_row("SELECT FROM ledger.queue WHERE failure = 'rules-leave-out'")
            .await;
        let added = "- {table: lab_result, follow: {visit_id: visit}}";
        clinic.change(app, &format!("{first}{added}"));
        clinic.wait_for_state(&id, "closed").await.unwrap();
        assert_eq!(
            app.query_value("SELECT count(*) FROM lab_result").await,
            "0"
        );
    };
    let [postgresql, mariadb] = SqlFixture::both(schema).await;
    tokio::join!(run(&postgresql), run(&mariadb));
}
