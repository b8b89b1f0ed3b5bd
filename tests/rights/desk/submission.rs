//! Tests the desk's form for submitting a request on behalf of a data subject who wrote, called or
//! came in person.

use std::sync::Arc;

use domicile::api::rights_desk::RequestKind;
use domicile::requests::model::{Channel, PrivacyRequestKind, RequestState};
use jiff::{ToSpan as _, Zoned};

use super::appeals::assert_shows;
use super::fixture::{
    CANARY, DeskFixture, PageResponse, desk_with_second_identifier, new_desk, read_only_user,
    team_lead,
};
use crate::log::captured_logs;
use crate::with_timeout;

const STATEMENT: &str = "name=\"verified\"";

/// Asserts that the response redirects to a receipt and returns the new request's ID.
pub(super) fn submitted_id(page: &PageResponse) -> String {
    assert_eq!(page.status, 303, "{page:?}");
    let location = page.headers["location"].to_str().unwrap();
    let path = location.split('?').next().unwrap();
    path.strip_prefix("/filed/").unwrap().to_owned()
}

pub(super) fn form_fields(kind: &str) -> String {
    format!("kind={kind}&channel=operator&received=&message=&who.email={CANARY}%40mail.example")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resubmitted_form_creates_one_request() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let form = fixture.get("/file").await;
        assert_eq!(form.status, 200, "{form:?}");
        let submit = || fixture.submit_form(&form, "/file", "");
        assert_eq!(submit().await.status, 422, "the form has no identifier");
        let fields = form_fields("deletion");
        let submit = || fixture.submit_form(&form, "/file", &fields);
        let (first, second) = tokio::join!(submit(), submit());
        let id = submitted_id(&first);
        assert_eq!(id, submitted_id(&second));
        let view = fixture.ledger.get_request(id.parse().unwrap()).await;
        assert_eq!(
            (view.kind, view.channel, view.state),
            (
                PrivacyRequestKind::Deletion,
                Channel::Operator,
                RequestState::AwaitingApproval
            )
        );
        let receipt = fixture.get(&format!("/filed/{id}")).await;
        assert!(
            receipt.text.contains(&format!("<strong>{id}</strong>")),
            "{}",
            receipt.text
        );
        assert!(receipt.text.contains("days left"), "{}", receipt.text);
        let request = fixture.get(&format!("/requests/{id}")).await;
        assert!(
            request.text.contains("You submitted the request"),
            "{}",
            request.text
        );

        // If the user goes back and changes the form, the desk reports a conflict and keeps the
        // input. Submitting that page creates a new request.
        let changed = fixture
            .submit_form(&form, "/file", &form_fields("access"))
            .await;
        assert_eq!(changed.status, 409, "{changed:?}");
        assert!(
            changed
                .text
                .contains("already submitted this form as request")
                && changed.text.contains(CANARY),
            "{}",
            changed.text
        );
        let other = submitted_id(
            &fixture
                .submit_form(&changed, "/file", &form_fields("access"))
                .await,
        );
        assert_ne!(other, id);

        for page in [receipt, request] {
            assert!(!page.text.contains(CANARY), "{}", page.text);
        }
        assert!(!captured_logs().contains(CANARY));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_waits_unless_an_approver_states_that_the_identity_is_verified() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        let submit = async |fixture: &DeskFixture, fields: &str| {
            let form = fixture.get("/file").await;
            let fields = format!("kind=deletion&channel=operator&{fields}");
            let id = submitted_id(&fixture.submit_form(&form, "/file", &fields).await);
            let state = fixture.ledger.state(id.parse().unwrap()).await;
            (id, state)
        };
        let mut clerk = team_lead("ben");
        (clerk.permissions.approve, clerk.permissions.get) = (false, false);
        fixture.set_user(clerk);
        assert!(!fixture.get("/file").await.text.contains(STATEMENT));
        let (id, state) = submit(&fixture, "who.email=a%40mail.example&verified=yes").await;
        assert_eq!(state, RequestState::AwaitingApproval);
        assert_shows(
            &fixture.get(&format!("/filed/{id}")).await,
            "Another user must approve",
        );

        // A team of one approves later, or with the form.
        fixture.set_user(team_lead("ada"));
        assert_shows(&fixture.get("/file").await, STATEMENT);
        let (id, state) = submit(&fixture, "who.email=b%40mail.example").await;
        assert_eq!(state, RequestState::AwaitingApproval);
        assert_shows(
            &fixture.get(&format!("/filed/{id}")).await,
            "until you or a colleague",
        );
        let page = fixture.get(&format!("/requests/{id}")).await;
        fixture
            .submit_form(&page, &format!("/requests/{id}/approve"), "")
            .await;
        assert_eq!(
            fixture.ledger.state(id.parse().unwrap()).await,
            RequestState::Open
        );

        let (id, state) = submit(&fixture, "who.email=c%40mail.example&verified=yes").await;
        assert_eq!(state, RequestState::Open);
        assert_shows(
            &fixture.get(&format!("/requests/{id}")).await,
            "You approved the request",
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_person_rule_prevents_self_approval() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        let ledger = &fixture.ledger;
        let strict = new_desk(ledger, &[&ledger.postgres.address], team_lead("ada"));
        let strict = Arc::into_inner(strict).unwrap();
        fixture.set_desk(Arc::new(
            strict.with_two_person_approval(&[RequestKind::Deletion]),
        ));
        let form = fixture.get("/file").await;
        assert!(!form.text.contains(STATEMENT), "{}", form.text);
        let fields = form_fields("deletion") + "&verified=yes";
        let id = submitted_id(&fixture.submit_form(&form, "/file", &fields).await);
        let receipt = fixture.get(&format!("/filed/{id}")).await;
        assert!(
            receipt
                .text
                .contains("Another user must approve this request"),
            "{}",
            receipt.text
        );
        let path = format!("/requests/{id}");
        let approve = format!("{path}/approve");
        let submitter_page = fixture.get(&path).await;
        assert!(
            submitter_page
                .text
                .contains("You submitted this request, so another user"),
            "{}",
            submitter_page.text
        );
        assert!(!submitter_page.text.contains(&approve), "it isn't offered");

        // Another user may approve the request.
        fixture.set_user(team_lead("ben"));
        let page = fixture.get(&path).await;
        assert!(
            page.text.contains("ada@example.com submitted the request"),
            "{}",
            page.text
        );
        let list = fixture.get("/?what=approve").await;
        fixture.set_user(team_lead("ada"));
        assert_eq!(fixture.submit_form(&page, &approve, "").await.status, 409);
        let selection = format!("r={id}&deed=approve");
        let bulk_response = fixture.submit_form(&list, "/several", &selection).await;
        assert!(
            bulk_response
                .text
                .contains("1 request skipped: you cannot approve"),
            "{}",
            bulk_response.text
        );
        let state = async || fixture.ledger.state(id.parse().unwrap()).await;
        assert_eq!(state().await, RequestState::AwaitingApproval);
        fixture.set_user(team_lead("ben"));
        assert_eq!(fixture.submit_form(&page, &approve, "").await.status, 303);
        let final_state = fixture.ledger.state(id.parse().unwrap()).await;
        assert_eq!(final_state, RequestState::Open);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shows_validation_errors_at_fields_and_keeps_input() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let form = fixture.get("/file").await;
        let sent = format!(
            "kind=correction&channel=operator&received=2020-01-01&message={CANARY}&who.email=ada"
        );
        let invalid = fixture.submit_form(&form, "/file", &sent).await;
        assert_eq!(invalid.status, 422, "{invalid:?}");
        for expected in [
            "the value is not a valid email address",
            "href=\"#who.email\"",
            ">ada</textarea>",
            CANARY,
        ] {
            assert!(
                invalid.text.contains(expected),
                "{expected}: {}",
                invalid.text
            );
        }
        // The desk applies the same validation as the gateway.
        let too_old = fixture
            .submit_form(
                &invalid,
                "/file",
                &sent.replace("=ada", "=ada%40mail.example"),
            )
            .await;
        assert_eq!(too_old.status, 422, "{too_old:?}");
        assert!(
            too_old
                .text
                .contains("the time of receipt is more than 90 days ago"),
            "{}",
            too_old.text
        );
        assert!(
            too_old.headers.get("etag").is_none_or(|tag| tag == "\"\""),
            "the response must not be cacheable"
        );

        fixture.set_user(read_only_user(true, true));
        let forbidden = fixture
            .submit_form(&form, "/file", &form_fields("deletion"))
            .await;
        assert_eq!(forbidden.status, 403);
        assert!(
            forbidden.text.contains("RBAC verb create"),
            "{}",
            forbidden.text
        );
        let ledger = &fixture.ledger;
        let closing_desk = new_desk(ledger, &[&ledger.postgres.address], team_lead("ada"));
        let closing_desk = Arc::into_inner(closing_desk)
            .unwrap()
            .with_new_requests_rejected(true);
        fixture.set_desk(Arc::new(closing_desk));
        let unavailable = fixture
            .submit_form(&form, "/file", &form_fields("deletion"))
            .await;
        assert_eq!(unavailable.status, 503);
        assert!(fixture.ledger.counts().await.empty, "nothing was submitted");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_required_identifier_needs_confirmation() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let checkbox = "name=\"incomplete\"";
        assert!(!fixture.get("/file").await.text.contains(checkbox));

        fixture.set_desk(desk_with_second_identifier(
            &fixture.ledger,
            team_lead("ada"),
        ));
        let form = fixture.get("/file").await;
        assert!(form.text.contains(">Customer ID</label>"), "{}", form.text);
        let fields = "kind=deletion&channel=operator&who.customerId=c-1";
        let refused = fixture.submit_form(&form, "/file", fields).await;
        assert_eq!(refused.status, 422, "{refused:?}");
        for expected in ["without email", "not known yet", checkbox] {
            assert!(refused.text.contains(expected), "{expected}: {refused:?}");
        }
        assert!(fixture.ledger.counts().await.empty);

        let confirmed = format!("{fields}&incomplete=yes");
        let id = submitted_id(&fixture.submit_form(&refused, "/file", &confirmed).await);
        let request = fixture.get(&format!("/requests/{id}")).await;
        assert_eq!(request.status, 200, "{request:?}");
        assert!(!fixture.ledger.counts().await.empty);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configured_identifier_labels_replace_the_derived_ones() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        let labeled = Arc::into_inner(desk_with_second_identifier(
            &fixture.ledger,
            team_lead("ada"),
        ))
        .unwrap();
        let labels = [("email".to_owned(), "Login <email>".to_owned())];
        fixture.set_desk(Arc::new(labeled.with_identifier_labels(labels.into())));
        let form = fixture.get("/file").await;
        assert!(form.text.contains(">Customer ID</label>"), "{}", form.text);
        let id = submitted_id(
            &fixture
                .submit_form(&form, "/file", &form_fields("deletion"))
                .await,
        );
        let path = format!("/requests/{id}");
        let subject = fixture
            .submit_form(&fixture.get(&path).await, &path, "")
            .await;
        for page in [form, subject, fixture.get("/find").await] {
            assert!(page.text.contains(">Login &lt;email&gt;<"), "{}", page.text);
        }
    })
    .await;
}

/// The statutory deadline runs from the original request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resubmission_keeps_original_date_of_receipt() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let day = Zoned::now().date() - 10.days();
        let fields = form_fields("access").replace("received=", &format!("received={day}"));
        let id = submitted_id(
            &fixture
                .submit_form(&fixture.get("/file").await, "/file", &fields)
                .await,
        );
        let request = fixture.get(&format!("/requests/{id}")).await;
        let shown = day.strftime("<dt>Received</dt><dd>%-d %b %Y").to_string();
        assert!(request.text.contains(&shown), "{}", request.text);

        let resubmit_form = fixture.get(&format!("/file?again={id}")).await;
        for expected in [
            &format!("value=\"{day}\""),
            "value=\"access\" required checked",
        ] {
            assert!(
                resubmit_form.text.contains(expected),
                "{expected}: {}",
                resubmit_form.text
            );
        }
        assert!(
            !resubmit_form.text.contains(CANARY),
            "{}",
            resubmit_form.text
        );
        assert_eq!(fixture.get("/file?again=nothing").await.status, 200);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn points_out_duplicate_open_request() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let submit = async |fixture: &DeskFixture, fields: &str| {
            let response = fixture
                .submit_form(&fixture.get("/file").await, "/file", fields)
                .await;
            let receipt = fixture
                .get(response.headers["location"].to_str().unwrap())
                .await;
            (submitted_id(&response), receipt.text)
        };
        let (first, receipt) = submit(&fixture, &form_fields("deletion")).await;
        assert!(!receipt.contains("already has"), "{receipt}");
        let (_, receipt) = submit(&fixture, &form_fields("access")).await;
        assert!(!receipt.contains("already has"), "{receipt}");
        let (_, receipt) = submit(
            &fixture,
            &form_fields("deletion").replace("zanzibar", "Zanzibar"),
        )
        .await;
        let note = format!("already has <a href=\"/requests/{first}\">");
        assert!(receipt.contains(&note), "{receipt}");

        // Without the verb `identify`, the note is omitted: it would disclose whose request the
        // other one is.
        let mut clerk = team_lead("ben");
        clerk.permissions.identify = false;
        fixture.set_user(clerk);
        let (_, receipt) = submit(&fixture, &form_fields("deletion")).await;
        assert!(!receipt.contains("already has"), "{receipt}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_overlong_message_without_truncating_it() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let form = fixture.get("/file").await;
        assert!(
            form.text.contains("At most 4000 characters") && !form.text.contains("maxlength"),
            "{}",
            form.text
        );
        let with_message = |length| {
            format!(
                "{}&message={}",
                form_fields("correction"),
                "x".repeat(length)
            )
        };
        let rejected = fixture
            .submit_form(&form, "/file", &with_message(4001))
            .await;
        assert_eq!(rejected.status, 422);
        assert!(
            rejected.text.contains(&"x".repeat(4001)),
            "{}",
            rejected.text
        );
        submitted_id(
            &fixture
                .submit_form(&form, "/file", &with_message(4000))
                .await,
        );
    })
    .await;
}
