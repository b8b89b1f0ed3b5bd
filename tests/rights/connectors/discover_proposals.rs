//! Tests what `discover` learns from sampled rows, and `discover --update`, on PostgreSQL and MariaDB.

use super::sql_fixture::{SqlFixture, to_settings};
use super::suite::{assert_absent, erase_ok, identifiers};

/// No foreign keys, and names that do not reveal the links.
const WIKI: &str = "
    CREATE TABLE users (id int PRIMARY KEY, handle varchar(40) NOT NULL UNIQUE, email varchar(60) UNIQUE, linkedin text, plan text);
    CREATE TABLE edits (id int PRIMARY KEY, who varchar(40) NOT NULL, comment_id int, detail text);
    CREATE TABLE comments (id int PRIMARY KEY, body text);
    CREATE TABLE flags (id int PRIMARY KEY, item_id int, item_type varchar(40), reason text);
    CREATE TABLE legacy (id int PRIMARY KEY, user_id int);
    CREATE TABLE locks (id int PRIMARY KEY, locked_by_id int NOT NULL);
    CREATE TABLE topics (id int PRIMARY KEY, title text);
    CREATE TABLE countries (code varchar(2) PRIMARY KEY, name text);
    INSERT INTO users WITH RECURSIVE s (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < 20)
      SELECT n, concat('writer', n), concat('w', n, '@example.com'), concat('in', n), 'free' FROM s;
    INSERT INTO edits SELECT id, handle, 100 + id, concat('edit', id) FROM users;
    INSERT INTO edits VALUES (21, 'writer1', 102, 'shares a comment');
    INSERT INTO comments SELECT 100 + id, concat('comment', id) FROM users;
    CREATE TABLE jobs (id int PRIMARY KEY, payload text);
    INSERT INTO jobs SELECT id, concat('{\"quoted\": {\"userId\": 1}, \"userId\": ', id, '}') FROM users;
    CREATE TABLE blobs (id int PRIMARY KEY, path text); INSERT INTO blobs SELECT id, concat('users/', id, '/', handle) FROM users;
    CREATE TABLE hits (id int PRIMARY KEY, path text); INSERT INTO hits SELECT id, concat('AdminUser/', id) FROM users;
    INSERT INTO blobs SELECT 100 + id, concat('old:User:', id) FROM users; INSERT INTO hits SELECT 100 + id, concat('w7@example.com:user:', id) FROM users;
    CREATE TABLE carts (site int, id int, user_id int NOT NULL, PRIMARY KEY (site, id)); INSERT INTO carts SELECT id, 1, id FROM users;
    CREATE TABLE cart_lines (id int PRIMARY KEY, site int, cart_id int NOT NULL); INSERT INTO cart_lines SELECT id, id, 1 FROM users;
    INSERT INTO flags VALUES (1, 1, 'Wiki::User', 'own'), (2, 1, 'Topic', 'other');
    INSERT INTO legacy SELECT id, id * id * id FROM users;
    INSERT INTO topics VALUES (1, 'Who is writer3');";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sample_reveals_links_types_and_mentions() {
    for app in SqlFixture::both(WIKI).await {
        let draft = app
            .discover("--subject users --sample --accept-all", "")
            .unwrap();
        for expected in [
            "follow: {who: users}, parentKey: handle}  # 21 of 21 sampled values match",
            "{table: topics, columns: [title], subjectData: Possible}",
            "{table: users, columns: [plan], subjectData: None}",
            "{table: countries, subjectData: None}",
        ] {
            assert!(draft.contains(expected), "{expected}: {draft}");
        }
        assert!(
            !draft.contains("writer") && !draft.contains("example.com"),
            "{draft}"
        );
        app.discover("--check -", &draft).unwrap();
        assert!(
            !app.discover("--subject users", "")
                .unwrap()
                .contains("parentKey: handle")
        );

        let (connector, subjects) = (
            app.connector(&app.target(&to_settings(&draft).to_string()).0),
            [identifiers(&[("userId", "1")])],
        );
        assert_absent(
            &*connector,
            &subjects,
            &erase_ok(&*connector, &subjects).await,
        )
        .await;
        for (column, table, count) in [
            ("linkedin", "users", 19),
            ("plan", "users", 20),
            ("id", "edits", 19),
            ("body", "comments", 19),
            ("id", "flags", 1),
            ("id", "jobs", 19),
            ("id", "blobs", 38),
            ("path", "hits", 40),
            ("id", "cart_lines", 19),
            ("user_id", "legacy", 20),
        ] {
            assert_eq!(
                app.query_value(&format!("SELECT count({column}) FROM {table}"))
                    .await,
                count.to_string(),
                "{table}: {draft}"
            );
        }
        let error = app
            .discover(
                "--check -",
                &draft.replace("parentKey: handle", "parentKey: plan"),
            )
            .unwrap_err();
        assert!(error.contains("users has no unique column plan"), "{error}");
    }
}

#[track_caller]
fn assert_keeps_lines(before: &str, after: &str) {
    let mut lines = after.split('\n');
    for line in before.split('\n').filter(|line| !line.contains("sha256")) {
        assert!(lines.any(|other| other == line), "{line}: {after}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn update_adds_only_what_is_new_and_keeps_decisions_and_comments() {
    let app = SqlFixture::mariadb(WIKI).await;
    let draft = app
        .discover("--subject users --sample --accept-all", "")
        .unwrap();
    let decided = draft
        .replace(
            "- {table: flags, follow",
            "# Legal wants these: {table: flags, follow",
        )
        .replace('\n', "\r\n");
    let decided = format!("\u{feff}---\r\n# Empty\r\n---\r\nkind: Namespace\r\n---\r\n{decided}");
    assert_eq!(
        app.discover("--sample --update -", &decided)
            .unwrap()
            .trim_start_matches('\u{feff}'),
        decided.trim_start_matches('\u{feff}')
    );

    app.execute("ALTER TABLE users ADD twitter text; CREATE TABLE sizes (width int);
             CREATE TABLE tokens (id int PRIMARY KEY, user_id int NOT NULL, secret text, FOREIGN KEY (user_id) REFERENCES users (id))").await;
    let asked = app.discover("--sample --update -", &decided).unwrap();
    assert_eq!(app.discover("--sample --update -", &asked).unwrap(), asked);
    let open = app.discover("--check -", &asked).unwrap_err();
    assert!(
        open.contains("`users.twitter`") && open.contains("`sizes`") && !open.contains("`tokens`"),
        "{open}"
    );
    let accepted = app
        .discover("--sample --update - --accept-all", &decided)
        .unwrap();
    assert_keeps_lines(decided.split_once('\n').unwrap().1, &accepted);
    assert!(
        accepted.contains("table: tokens") && !accepted.contains("- {table: flags, follow"),
        "{accepted}"
    );
    assert_eq!(
        to_settings(&asked.replace("# - {", "- {")),
        to_settings(&accepted)
    );
    app.discover("--check -", &accepted).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_draft_has_a_rules_file_whose_digest_an_update_sets() {
    let app = SqlFixture::postgresql("CREATE TABLE avatar_image (id int PRIMARY KEY, bytes text);
         CREATE TABLE users (id int PRIMARY KEY, email text UNIQUE, avatar_image_id int REFERENCES avatar_image);
         CREATE TABLE document_data (id int PRIMARY KEY, data text);
         CREATE TABLE document (user_id int NOT NULL REFERENCES users, document_data_id int NOT NULL UNIQUE REFERENCES document_data);
         DO 'BEGIN FOR n IN 1..70 LOOP EXECUTE format(''CREATE TABLE t%s (user_id int NOT NULL REFERENCES users)'', n); END LOOP; END'").await;
    let draft = app.discover("--subject users", "").unwrap();
    for table in ["avatar_image", "document_data"] {
        assert!(
            draft.contains(&format!("# - {{table: {table}, referencedBy")),
            "{draft}"
        );
    }
    assert!(
        !app.discover("--check -", &draft)
            .unwrap_err()
            .contains("error")
    );
    let edited = draft.replace("# - {", "- {");
    assert!(
        app.discover("--check -", &edited)
            .unwrap_err()
            .contains("is not the digest")
    );

    app.execute("CREATE TABLE visits (user_id int)").await;
    let dir = crate::servers::temp_dir();
    let path = dir.path().join("workflow.yaml");
    std::fs::write(&path, &edited).unwrap();
    app.discover(&format!("--accept-all --update {}", path.display()), "")
        .unwrap();
    let updated = std::fs::read_to_string(path).unwrap();
    assert_keeps_lines(&edited, &updated);
    app.discover("--check -", &updated).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joint_row_is_anonymized_with_its_last_author() {
    let schema = "CREATE TABLE users (id int PRIMARY KEY, name text); CREATE TABLE papers (id int PRIMARY KEY, title text);
        CREATE TABLE paper_authors (id int PRIMARY KEY, paper_id int NOT NULL REFERENCES papers (id), user_id int NOT NULL REFERENCES users (id));
        CREATE TABLE reviews (id int PRIMARY KEY, paper_id int NOT NULL REFERENCES papers (id), user_id int NOT NULL REFERENCES users (id));
        INSERT INTO users (id) VALUES (1), (2), (3); INSERT INTO papers VALUES (1, 'alone'), (2, 'joint');
        INSERT INTO paper_authors VALUES (1, 1, 1), (2, 2, 1), (3, 2, 2); INSERT INTO reviews VALUES (1, 1, 3)";
    for app in SqlFixture::both(schema).await {
        let draft = app.discover("--subject users --accept-all", "").unwrap();
        app.discover("--check -", &draft).unwrap();
        let connector = app.connector(&app.target(&to_settings(&draft).to_string()).0);
        for (id, remaining) in [("1", "1 1"), ("2", "0 1")] {
            erase_ok(&*connector, &[identifiers(&[("userId", id)])]).await;
            assert_eq!(
                app.query_value(
                    "SELECT concat(count(title), ' ', (SELECT count(*) FROM reviews)) FROM papers"
                )
                .await,
                remaining,
                "{draft}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn update_erases_nothing_that_is_accepted_or_belongs_to_retained_rows() {
    let app = SqlFixture::postgresql("CREATE TABLE users (id int PRIMARY KEY, name text)").await;
    let rules = "userId}, clearColumns: [name]}
      - {table: orders, follow: {user_id: users}, clearColumns: [name]}
      retain:
      - {table: orders, where: {user_id: userId}, basis: tax}
      - {table: invoices, where: {user_id: userId}, basis: tax}";
    let written = app
        .discover("--subject users", "")
        .unwrap()
        .replace("userId}}", rules)
        + "  acceptedOmissions: [{target: app, omission: consents, reason: KeptKnowingly, because: law}]";
    app.execute("CREATE TABLE consents (user_id int NOT NULL REFERENCES users);
         CREATE TABLE orders (id int PRIMARY KEY, user_id int NOT NULL REFERENCES users, name text);
         CREATE TABLE order_lines (order_id int NOT NULL REFERENCES orders);
         CREATE TABLE invoices (user_id int NOT NULL REFERENCES users, guarantor_id int REFERENCES users)").await;
    let updated = app.discover("--accept-all --update -", &written).unwrap();
    let settings = to_settings(&updated);
    assert_eq!(
        Vec::from_iter(
            settings["erase"]
                .as_array()
                .unwrap()
                .iter()
                .map(|rule| &rule["table"])
        ),
        ["users", "orders", "invoices"]
    );
    assert!(
        updated.contains("{table: order_lines, subjectData: Possible}"),
        "{updated}"
    );
    app.discover("--check -", &updated).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn draft_follows_the_accounts_person_and_spares_rows_of_other_owners() {
    let schema = "CREATE TABLE person (id int PRIMARY KEY, name text);
        CREATE TABLE users (id int PRIMARY KEY, person_id int NOT NULL UNIQUE REFERENCES person (id), password text);
        CREATE TABLE folder (id int PRIMARY KEY, person_id int NOT NULL REFERENCES person (id), name text);
        CREATE TABLE shortcut (id int PRIMARY KEY, source_id int NOT NULL REFERENCES folder (id), link_owner_id int NOT NULL REFERENCES person (id), name text);
        CREATE TABLE chat (id int PRIMARY KEY, telegram_user_id int NOT NULL, name text);
        INSERT INTO person VALUES (1, 'other'), (2, 'own'); INSERT INTO users VALUES (1, 2, 'a'), (2, 1, 'b');
        INSERT INTO folder SELECT id, id, name FROM person; INSERT INTO shortcut SELECT id, 3 - id, id, name FROM person;
        INSERT INTO chat VALUES (1, 1, 'other')";
    for app in SqlFixture::both(schema).await {
        let draft = app.discover("--subject users --accept-all", "").unwrap();
        app.discover("--check -", &draft).unwrap();
        erase_ok(
            &*app.connector(&app.target(&to_settings(&draft).to_string()).0),
            &[identifiers(&[("userId", "1")])],
        )
        .await;
        for table in ["person", "folder", "shortcut", "chat"] {
            assert_eq!(
                app.query_value(&format!(
                    "SELECT concat(count(name), max(name)) FROM {table}"
                ))
                .await,
                "1other",
                "{table}: {draft}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_owner_stays_an_omission_until_the_user_states_it() {
    let hooks = "CREATE TABLE hooks (id int PRIMARY KEY, creator_id int, url text); CREATE TABLE hook_calls (hook_id int NOT NULL, response text);
        CREATE TABLE contacts AS SELECT id AS user_id, concat('writer', 21 - id, '@chat') AS peer FROM users";
    let app = SqlFixture::postgresql(&format!("{WIKI}{hooks}")).await;
    let draft = |answer: &str| {
        app.discover(
            &format!("--subject users --sample --accept-all{answer}"),
            "",
        )
    };
    let open = draft("").unwrap();
    for expected in [
        "--owner hooks=creator_id|none",
        "{table: contacts, columns: [peer], subjectData: Possible}",
    ] {
        assert!(open.contains(expected), "{open}");
    }
    assert!(
        app.findings(&to_settings(&open).to_string())
            .await
            .contains("hooks!")
    );
    assert_eq!(
        app.discover("--sample --accept-all --update -", &open)
            .unwrap(),
        open
    );
    let updated = app
        .discover("--accept-all --owner hooks=creator_id --update -", &open)
        .unwrap();
    app.discover("--check -", &updated).unwrap();
    for (answer, expected) in [
        (
            "hooks=creator_id",
            "{table: hook_calls, follow: {hook_id: hooks}}",
        ),
        ("hooks=none", "{table: hooks, subjectData: Possible}"),
        ("edits=none", "{table: edits, subjectData: Possible}"),
    ] {
        let answered = draft(&format!(" --owner {answer}")).unwrap();
        assert!(answered.contains(expected), "{answered}");
        app.discover("--check -", &answered).unwrap();
    }
    for (answer, expected) in [
        ("hooks", "write TABLE=COLUMN"),
        ("hook=id", "no such table"),
        ("hooks=none --owner hooks=creator_id", "one answer"),
        ("hooks=x", "no such column"),
        ("hooks=url", "no known link"),
        ("users=none", "table of data subjects"),
    ] {
        assert!(
            draft(&format!(" --owner {answer}"))
                .unwrap_err()
                .contains(expected),
            "{answer}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn account_is_deleted_if_one_rule_clears_each_reference_and_other_senders_are_spared() {
    let schema = "CREATE TABLE users (id int PRIMARY KEY, name text);
        CREATE TABLE setting (id int PRIMARY KEY, created_by int REFERENCES users (id), changed_by int REFERENCES users (id));
        CREATE TABLE list (id int PRIMARY KEY, user_id int REFERENCES users (id), name text);
        CREATE TABLE letter (id int PRIMARY KEY, list_id int NOT NULL REFERENCES list (id), sender_name text);
        INSERT INTO users (id) VALUES (1), (2); INSERT INTO setting VALUES (1, 1, 1), (2, 1, 2);
        INSERT INTO list VALUES (1, 1, 'own'); INSERT INTO letter VALUES (1, 1, 'other')";
    for app in SqlFixture::both(schema).await {
        let draft = app.discover("--subject users --accept-all", "").unwrap();
        app.discover("--check -", &draft).unwrap();
        erase_ok(
            &*app.connector(&app.target(&to_settings(&draft).to_string()).0),
            &[identifiers(&[("userId", "1")])],
        )
        .await;
        let sql = "SELECT concat_ws(' ', count(*), count(created_by), sum(changed_by), max(sender_name)) FROM users, setting, letter";
        assert_eq!(app.query_value(sql).await, "2 0 2 other", "{draft}");
    }
}
