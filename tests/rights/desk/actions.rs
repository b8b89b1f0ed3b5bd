//! Tests the actions that users perform on requests through the desk's forms.

use std::sync::Arc;

use domicile::ledger::ActionOutcome;
use domicile::requests::actions::RequestAction;
use domicile::requests::export_format;
use domicile::requests::export_format::FrameTag;
use domicile::requests::model::{
    Identifiers, PrivacyRequestKind, RequestState, SubjectMessage, Submission,
};

use super::appeals::assert_shows;
use super::canary_submission;
use super::fixture::{CANARY, DeskFixture, PageResponse, new_desk, read_only_user, team_lead};
use crate::ledger::fixture::new_deletion;
use crate::log::captured_logs;
use crate::servers::wait_until;
use crate::with_timeout;

fn unverified_submission(kind: PrivacyRequestKind) -> Submission {
    Submission {
        needs_approval: true,
        ..canary_submission(kind)
    }
}

/// Asserts that the response is a redirect and returns its location.
pub(super) fn redirect_location(page: &PageResponse) -> &str {
    assert_eq!(page.status, 303, "{page:?}");
    page.headers["location"].to_str().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn approval_stays_on_the_request_and_is_shown_to_other_users() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let targets = fixture.targets();
        let first = fixture
            .ledger
            .submit(
                &unverified_submission(PrivacyRequestKind::Deletion),
                &targets,
            )
            .await;
        let second = fixture
            .ledger
            .submit(
                &unverified_submission(PrivacyRequestKind::Deletion),
                &targets,
            )
            .await;
        let path = format!("/requests/{first}");
        let page = fixture.get(&path).await;
        let approve = format!("{path}/approve");
        let response = fixture.submit_form(&page, &approve, "").await;
        assert_eq!(redirect_location(&response), format!("{path}?done"));
        assert_eq!(fixture.ledger.state(first).await, RequestState::Open);
        let after = fixture.get(redirect_location(&response)).await;
        assert_shows(&after, "role=\"status\">You approved the request.");
        // No control on that page accepts a second click.
        let (_, main) = after.text.split_once("<main").unwrap();
        let (main, _) = main.split_once("</main>").unwrap();
        let (above, rest) = main.split_once(" disabled data-parts>").unwrap();
        let (_, below) = rest.rsplit_once("</fieldset>").unwrap();
        assert!(
            !above.contains("<form") && !below.contains("<form"),
            "{main}"
        );
        let other = fixture
            .get(&format!("/requests/{second}?done={first}"))
            .await;
        assert!(!other.text.contains("You approved"), "{}", other.text);
        // Submitting the form again, as after a lost response, is not an error.
        assert_eq!(fixture.submit_form(&page, &approve, "").await.status, 303);

        fixture.set_user(team_lead("ben"));
        let refuse = format!("{path}/refuse");
        let conflict = fixture.submit_form(&page, &refuse, "reason=other").await;
        assert_eq!(conflict.status, 409, "{conflict:?}");
        assert!(
            conflict
                .text
                .contains("ada@example.com approved the request just now."),
            "{}",
            conflict.text
        );
        let reloaded = fixture.get(&path).await;
        assert!(
            reloaded
                .text
                .contains("ada@example.com approved the request"),
            "{}",
            reloaded.text
        );
        assert!(
            !reloaded.text.contains(&approve),
            "it can't be approved twice"
        );
        let last = format!("/requests/{second}");
        let page = fixture.get(&last).await;
        let invalid = fixture
            .submit_form(
                &page,
                &format!("{last}/refuse"),
                "reason=exempt&section=she+asked",
            )
            .await;
        assert_eq!(invalid.status, 400);
        assert!(
            invalid.text.contains("Enter the legal provision"),
            "{}",
            invalid.text
        );
        let refused = fixture
            .submit_form(
                &page,
                &format!("{last}/refuse"),
                "reason=not-verifiable&section=",
            )
            .await;
        assert_eq!(redirect_location(&refused), format!("{last}?done"));
        let page = fixture.get(&last).await;
        assert!(
            page.text.contains("The request was denied."),
            "{}",
            page.text
        );
        assert!(
            page.text
                .contains("<dd>Identity could not be verified</dd>"),
            "{}",
            page.text
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn extends_closes_withdraws_and_retries_requests() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let targets = fixture.targets();
        let correction = fixture
            .ledger
            .submit(&canary_submission(PrivacyRequestKind::Correction), &targets)
            .await;
        let opt_out = fixture
            .ledger
            .submit(&canary_submission(PrivacyRequestKind::OptOut), &targets)
            .await;
        let no_match = fixture
            .ledger
            .submit(&canary_submission(PrivacyRequestKind::Deletion), &targets)
            .await;
        fixture.ledger.finish_steps("a", Some(false)).await;
        fixture.ledger.finish_steps("b", Some(false)).await;
        for (id, action, fields, state) in [
            (
                correction,
                "extend",
                "reason=complexity",
                RequestState::InReview,
            ),
            (correction, "close", "", RequestState::Closed),
            (opt_out, "withdraw", "", RequestState::Withdrawn),
            (no_match, "retry", "", RequestState::Open),
        ] {
            let path = format!("/requests/{id}");
            let page = fixture.get(&path).await;
            let response = fixture
                .submit_form(&page, &format!("{path}/{action}"), fields)
                .await;
            assert_eq!(response.status, 303, "{action}: {response:?}");
            assert_eq!(fixture.ledger.state(id).await, state, "{action}");
        }
        let view = fixture.ledger.get_request(correction).await;
        assert!(view.extended_to > Some(view.answer_by));
        assert_eq!(view.decision.unwrap().outcome.as_deref(), Some("done"));
        // A closed request offers no actions.
        let page = fixture.get(&format!("/requests/{correction}")).await;
        assert!(!page.text.contains("id=\"acts\""), "{}", page.text);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hides_and_rejects_actions_without_permission() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        let id = fixture
            .ledger
            .submit(
                &unverified_submission(PrivacyRequestKind::Deletion),
                &fixture.targets(),
            )
            .await;
        let path = format!("/requests/{id}");
        fixture.set_user(team_lead("ada"));
        let page = fixture.get(&path).await;
        fixture.set_user(read_only_user(true, true));
        let read_only_page = fixture.get(&path).await;
        assert!(
            !read_only_page.text.contains("<form method=\"post\""),
            "{}",
            read_only_page.text
        );
        for action in ["approve", "refuse", "withdraw", "extend"] {
            let forbidden = fixture
                .submit_form(&page, &format!("{path}/{action}"), "reason=other")
                .await;
            assert_eq!(forbidden.status, 403, "{action}");
            assert!(
                forbidden.text.contains("To perform this action"),
                "{}",
                forbidden.text
            );
        }
        assert_eq!(
            fixture.ledger.state(id).await,
            RequestState::AwaitingApproval
        );
    })
    .await;
}

/// The ledger's server crashes after it has written the action, but before it acknowledges the
/// commit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn action_is_applied_once_if_failover_loses_commit_response() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let id = fixture
            .ledger
            .submit(
                &unverified_submission(PrivacyRequestKind::Deletion),
                &fixture.targets(),
            )
            .await;
        let path = format!("/requests/{id}");
        let page = fixture.get(&path).await;
        let server = &fixture.ledger.postgres;
        server.require_missing_standby().await;
        let path = format!("{path}/approve");
        let failover = async {
            wait_until("the action waits for the quorum", async || {
                let sql = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
                let row = fixture.ledger.superuser.query_one(sql, &[]).await.unwrap();
                row.get::<_, i64>(0) == 1
            })
            .await;
            server.kill();
            let settings = server.data_dir().join("postgresql.auto.conf");
            let text = std::fs::read_to_string(&settings).unwrap();
            std::fs::write(&settings, text.replace("'ghost'", "''")).unwrap();
            server.start_process().await;
        };
        let (response, ()) = tokio::join!(fixture.submit_form(&page, &path, ""), failover);
        assert_eq!(response.status, 303, "{response:?}");
        let superuser = server
            .superuser(&domicile::api::names::rights::database("w"))
            .await;
        let sql = "SELECT count(*) FROM ledger.audit_entry WHERE request = $1";
        let row = superuser.query_one(sql, &[&id]).await.unwrap();
        assert_eq!(row.get::<_, i64>(0), 1);
        assert_eq!(fixture.ledger.state(id).await, RequestState::Open);
    })
    .await;
}

/// Counts Ada's data accesses in the audit log.
async fn count_data_accesses(fixture: &DeskFixture) -> i64 {
    let sql = "SELECT count(*) FROM ledger.audit_entry \
               WHERE entry::jsonb @> '{\"act\": \"look\", \"by\": \"user/desk:ada@example.com\"}'";
    let row = fixture.ledger.superuser.query_one(sql, &[]);
    row.await.unwrap().get(0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn viewing_subject_requires_permission_and_is_audited() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        let submission = Submission {
            message: Some(SubjectMessage("I moved to <b>4 Main Street</b>".to_owned())),
            ..canary_submission(PrivacyRequestKind::Correction)
        };
        let id = fixture.ledger.submit(&submission, &fixture.targets()).await;
        let path = format!("/requests/{id}");
        fixture.set_user(team_lead("ada"));
        let page = fixture.get(&path).await;
        let shown = fixture.submit_form(&page, &path, "").await;
        assert_eq!(shown.status, 200, "{shown:?}");
        assert!(shown.text.contains(CANARY), "{}", shown.text);
        assert!(
            shown.text.contains("I moved to &lt;b&gt;4 Main Street"),
            "{}",
            shown.text
        );
        assert_eq!(count_data_accesses(&fixture).await, 1);
        // The identifiers appear only in this response's body, not in the title or headers that a
        // browser stores.
        assert_eq!(shown.headers["etag"], "\"\"");
        let title = shown.text.split_once("</title>").unwrap().0;
        assert!(!title.contains(CANARY) && !format!("{:?}", shown.headers).contains(CANARY));
        let reloaded = fixture.get(&path).await;
        assert!(!reloaded.text.contains(CANARY));
        // Viewing the subject does not invalidate forms that were loaded earlier.
        let closed = fixture
            .submit_form(&page, &format!("{path}/close"), "")
            .await;
        assert_eq!(closed.status, 303, "{closed:?}");
        let letters = fixture.get(&format!("{path}/letters")).await;
        fixture
            .submit_form(&letters, &format!("{path}/letter"), "")
            .await;
        let gone = fixture.submit_form(&page, &path, "").await;
        assert_eq!((gone.status, count_data_accesses(&fixture).await), (410, 1));
        let message_count = fixture
            .ledger
            .superuser
            .query_one("SELECT count(*) FROM ledger.message", &[]);
        assert_eq!(message_count.await.unwrap().get::<_, i64>(0), 0);

        fixture.set_user(read_only_user(true, true));
        let forbidden = fixture.submit_form(&page, &path, "").await;
        assert_eq!(
            (forbidden.status, count_data_accesses(&fixture).await),
            (403, 1)
        );
        assert!(
            forbidden.text.contains("RBAC verb identify"),
            "{}",
            forbidden.text
        );
        assert!(!captured_logs().contains(CANARY));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn enforces_data_access_limit_until_another_lead_resets_it() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        let id = fixture.ledger.submit(&canary_submission(PrivacyRequestKind::Deletion), &fixture.targets()).await;
        // Far more entries than the limit allows. The check must still respond promptly.
        let insert_accesses = "INSERT INTO ledger.audit_entry (request, entry) \
             SELECT gen_random_uuid(), '{\"act\": \"look\", \"by\": \"user/desk:ada@example.com\"}' FROM generate_series(1, 5000)";
        fixture.ledger.superuser.batch_execute(insert_accesses).await.unwrap();
        let path = format!("/requests/{id}");
        fixture.set_user(team_lead("ada"));
        let page = fixture.get(&path).await;
        let throttled = fixture.submit_form(&page, &path, "").await;
        assert_eq!(throttled.status, 429, "{throttled:?}");
        assert!(throttled.text.contains("href=\"/looks\"") && !throttled.text.contains(CANARY));
        let search_page = fixture.get("/find").await;
        let found = fixture.submit_form(&search_page, "/find", "identifier=email&value=a").await;
        assert_eq!(fixture.get(redirect_location(&found)).await.status, 429);
        let own_limits_page = fixture.get("/looks").await;
        assert!(own_limits_page.text.contains("Another team lead must reset your limit"), "{}", own_limits_page.text);

        fixture.set_user(team_lead("ben"));
        let limits_page = fixture.get("/looks").await;
        assert!(limits_page.text.contains("<b>ada@example.com</b>"), "{}", limits_page.text);
        assert_eq!(redirect_location(&fixture.submit_form(&limits_page, "/looks", "").await), "/looks");
        assert!(fixture.get("/looks").await.text.contains("No user has reached the limit"));
        fixture.set_user(team_lead("ada"));
        assert_eq!(fixture.submit_form(&page, &path, "").await.status, 200);
        fixture.set_user(read_only_user(true, true));
        assert_eq!(fixture.get("/looks").await.status, 403);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_can_be_downloaded_until_it_is_delivered() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let id = fixture
            .ledger
            .submit(
                &canary_submission(PrivacyRequestKind::Access),
                &fixture.targets(),
            )
            .await;
        let mut stream = Vec::new();
        export_format::write_frame(&mut stream, FrameTag::Collection, b"public.customer");
        export_format::write_frame(&mut stream, FrameTag::Record, b"{\"id\": 4711}");
        for target in fixture.targets() {
            fixture.ledger.export(&target, &[&stream], true).await;
        }
        let path = format!("/requests/{id}");
        let page = fixture.get(&path).await;
        // The export can be downloaded any number of times.
        for _ in 0..2 {
            let download = fixture
                .submit_form(&page, &format!("{path}/copy"), "")
                .await;
            assert_eq!(download.status, 200, "{download:?}");
            assert!(download.text.starts_with("PK") && download.text.contains("manifest.json"));
            assert_eq!(download.headers["content-type"], "application/zip");
        }
        assert_eq!(fixture.ledger.state(id).await, RequestState::Ready);
        let fetched = fixture.get(&path).await;
        assert!(
            fetched.text.contains("You downloaded the export"),
            "{}",
            fetched.text
        );
        // The route `close` would deliver it too, so it needs the same verb.
        let mut clerk = team_lead("ben");
        clerk.permissions.fetch = false;
        fixture.set_user(clerk);
        let altered = PageResponse {
            text: fetched.text.replace("/hand-over", "/close"),
            ..fetched
        };
        let closed = fixture
            .submit_form(&altered, &format!("{path}/close"), "")
            .await;
        assert_eq!(closed.status, 403, "{closed:?}");
        fixture.set_user(team_lead("ada"));
        let delivered = fixture
            .submit_form(&page, &format!("{path}/hand-over"), "")
            .await;
        assert_eq!(delivered.status, 303, "{delivered:?}");
        assert_eq!(fixture.ledger.state(id).await, RequestState::Closed);
        assert!(fixture.get(&path).await.text.contains("Response sent"));
        let gone = fixture
            .submit_form(&page, &format!("{path}/copy"), "")
            .await;
        assert_eq!(gone.status, 410);

        let ledger = &fixture.ledger;
        let restricted = new_desk(ledger, &[&ledger.postgres.address], team_lead("ada"));
        let restricted = Arc::into_inner(restricted)
            .unwrap()
            .with_exports_refused(true);
        fixture.set_desk(Arc::new(restricted));
        let refused = fixture
            .submit_form(&page, &format!("{path}/copy"), "")
            .await;
        assert_eq!(refused.status, 503);
        assert!(
            refused.text.contains("both Gateway and Export"),
            "{refused:?}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shows_possible_secrets_before_export_is_delivered() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let id = fixture.ledger.submit(&canary_submission(PrivacyRequestKind::Access), &fixture.targets()).await;
        for target in fixture.targets() {
            fixture.ledger.export(&target, &[b""], true).await;
        }
        let path = format!("/requests/{id}");
        assert!(!fixture.get(&path).await.text.contains("may contain secrets"));
        let flag = r#"UPDATE ledger.step SET evidence = evidence || '{"possibleSecrets": ["customer.ssn"], "withheld": {"customer.pin": 1}}'"#;
        fixture.ledger.superuser.batch_execute(flag).await.unwrap();
        let page = fixture.get(&path).await;
        for expected in ["may contain secrets", ">customer.ssn</b>", "Withheld: customer.pin"] {
            assert!(page.text.contains(expected), "{expected}: {}", page.text);
        }
        fixture.submit_form(&page, &format!("{path}/copy"), "").await;
        let delivered = fixture.submit_form(&page, &format!("{path}/hand-over"), "").await;
        assert_eq!(delivered.status, 303, "{delivered:?}");
        let letters = fixture.get(&format!("{path}/letters")).await.text;
        assert!(letters.contains("- customer.pin ("), "{letters}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bulk_approval_changes_only_selected_requests() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let targets = fixture.targets();
        let mut ids = Vec::new();
        for _ in 0..4 {
            ids.push(
                fixture
                    .ledger
                    .submit(
                        &unverified_submission(PrivacyRequestKind::Deletion),
                        &targets,
                    )
                    .await,
            );
        }
        let all_tasks = fixture.get("/").await;
        assert!(
            !all_tasks
                .text
                .contains("type=\"checkbox\" form=\"together\"")
        );
        let page = fixture.get("/?what=approve").await;
        let empty_selection = fixture.submit_form(&page, "/several", "deed=approve").await;
        assert_eq!(empty_selection.status, 400);
        // Another user withdraws one of the requests first.
        let withdrawn = fixture
            .ledger
            .gateway
            .apply_action(ids[1], "user/ben", &RequestAction::Withdraw)
            .await;
        assert_eq!(withdrawn, Ok(ActionOutcome::Applied));
        let selection = format!("deed=approve&r={}&r={}", ids[0], ids[1]);
        let response = fixture.submit_form(&page, "/several", &selection).await;
        assert_eq!(response.status, 200, "{response:?}");
        assert!(
            response.text.contains("1 request approved"),
            "{}",
            response.text
        );
        assert!(
            response.text.contains("already handled by another user"),
            "{}",
            response.text
        );
        let states = async || {
            let mut states = Vec::new();
            for id in &ids {
                states.push(fixture.ledger.state(*id).await);
            }
            states
        };
        use RequestState::{AwaitingApproval, Open, Withdrawn};
        assert_eq!(
            states().await,
            [Open, Withdrawn, AwaitingApproval, AwaitingApproval]
        );
        let unconfirmed = fixture
            .submit_form(&page, "/several", "deed=approve&all=1000&number=")
            .await;
        assert_eq!(unconfirmed.status, 400);
        let outdated_form = "deed=approve&all=2&until=2020-01-01T00:00:00Z";
        let outdated = fixture.submit_form(&page, "/several", outdated_form).await;
        assert!(
            outdated
                .text
                .contains("submitted after you loaded the list"),
            "{}",
            outdated.text
        );
        let current_form = format!("deed=approve&all=2&until={}", jiff::Timestamp::now());
        let rest = fixture.submit_form(&page, "/several", &current_form).await;
        assert!(rest.text.contains("2 requests approved"), "{}", rest.text);
        assert_eq!(states().await, [Open, Withdrawn, Open, Open]);
        let wrong_action = fixture
            .submit_form(&page, "/several", "deed=close&all=2")
            .await;
        assert_eq!(
            wrong_action.status, 403,
            "requests that await approval cannot be closed in bulk"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finds_requests_by_subject_identifier() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let targets = fixture.targets();
        let with_email = |email: String| Submission {
            identifiers: Identifiers::from_iter([("email", email)]),
            ..canary_submission(PrivacyRequestKind::Correction)
        };
        let uppercase = with_email(format!(" {}@Mail.example", CANARY.to_uppercase()));
        let open = fixture.ledger.submit(&uppercase, &targets).await;
        let closed = fixture
            .ledger
            .submit(&canary_submission(PrivacyRequestKind::OptOut), &targets)
            .await;
        let action = RequestAction::Close {
            outcome: Some("done".to_owned()),
        };
        fixture
            .ledger
            .gateway
            .apply_action(closed, "ben", &action)
            .await
            .unwrap();
        let completed = fixture
            .ledger
            .submit(&canary_submission(PrivacyRequestKind::Deletion), &targets)
            .await;
        fixture.ledger.finish_steps("a", Some(true)).await;
        fixture.ledger.finish_steps("b", Some(true)).await;
        let other = fixture
            .ledger
            .submit(&new_deletion("somebody@mail.example"), &targets)
            .await;
        let page = fixture.get("/find").await;
        let find = async |value: &str| {
            let fields = format!("identifier=email&value={value}");
            let searched = fixture.submit_form(&page, "/find", &fields).await;
            fixture.get(redirect_location(&searched)).await
        };
        let found = find("+Zanzibar.Canary%40mail.example").await;
        assert_eq!(found.status, 200, "{found:?}");
        for id in [open, closed, completed] {
            assert!(found.text.contains(&id.to_string()), "{}", found.text);
        }
        assert!(!found.text.contains(&other.to_string()));
        assert!(
            !found.text.contains(CANARY),
            "the search term is not echoed"
        );
        assert!(
            find("nobody%40mail.example")
                .await
                .text
                .contains("No requests match this identifier")
        );
        assert_eq!(count_data_accesses(&fixture).await, 2);
        let unknown = fixture
            .submit_form(&page, "/find", "identifier=shoe&value=44")
            .await;
        assert_eq!(redirect_location(&unknown), "/find");
        // Search results are visible only to the user who ran the search.
        let own_search = fixture
            .submit_form(&page, "/find", "identifier=email&value=a")
            .await;
        assert!(
            fixture
                .get(redirect_location(&own_search))
                .await
                .text
                .contains("No requests match this identifier")
        );
        fixture.set_user(team_lead("ben"));
        assert!(
            !fixture
                .get(redirect_location(&own_search))
                .await
                .text
                .contains("No requests match this identifier")
        );
        assert!(!captured_logs().contains(CANARY));

        fixture.set_user(read_only_user(true, true));
        assert_eq!(fixture.get("/find").await.status, 403);
        assert!(!fixture.get("/").await.text.contains("href=\"/find\""));
    })
    .await;
}
