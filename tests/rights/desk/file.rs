//! Tests the desk's form for submitting a request on behalf of a data subject who wrote, called or
//! came in person.

use std::sync::Arc;

use domicile::api::rights_desk::RequestKind;
use domicile::ledger::model::{Channel, PrivacyRequestKind, RequestState};
use jiff::{ToSpan as _, Zoned};

use super::bed::{Bed, CANARY, Page, desk, lead, visitor, with_second_identifier};
use crate::bounded;
use crate::log::logged;

/// Asserts that the response redirects to a receipt and returns the new request's ID.
fn filed(page: &Page) -> String {
    assert_eq!(page.status, 303, "{page:?}");
    let place = page.headers["location"].to_str().unwrap();
    let path = place.split('?').next().unwrap();
    path.strip_prefix("/filed/").unwrap().to_owned()
}

fn fields(kind: &str) -> String {
    format!("kind={kind}&channel=operator&received=&message=&who.email={CANARY}%40mail.example")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_form_is_one_request_however_often_it_is_sent() {
    bounded(async {
        let mut bed = Bed::new().await;
        bed.visitor(lead("ada"));
        let form = bed.get("/file").await;
        assert_eq!(form.status, 200, "{form:?}");
        let press = || bed.press(&form, "/file", "");
        assert_eq!(press().await.status, 422, "the form has no identifier");
        let fields = fields("deletion");
        let press = || bed.press(&form, "/file", &fields);
        let (first, second) = tokio::join!(press(), press());
        let id = filed(&first);
        assert_eq!(id, filed(&second));
        let view = bed.ledger.read(id.parse().unwrap()).await;
        assert_eq!(
            (view.kind, view.channel, view.state),
            (PrivacyRequestKind::Deletion, Channel::Operator, RequestState::Open)
        );
        let receipt = bed.get(&format!("/filed/{id}")).await;
        assert!(
            receipt.text.contains(&format!("<strong>{id}</strong>")),
            "{}",
            receipt.text
        );
        assert!(receipt.text.contains("days left"), "{}", receipt.text);
        let request = bed.get(&format!("/requests/{id}")).await;
        assert!(
            request.text.contains("You submitted the request"),
            "{}",
            request.text
        );

        // If the user goes back and changes the form, the desk reports a conflict and keeps the
        // input. Submitting that page creates a new request.
        let changed = bed.press(&form, "/file", &self::fields("access")).await;
        assert_eq!(changed.status, 409, "{changed:?}");
        assert!(
            changed
                .text
                .contains("already submitted this form as request")
                && changed.text.contains(CANARY),
            "{}",
            changed.text
        );
        let other = filed(&bed.press(&changed, "/file", &self::fields("access")).await);
        assert_ne!(other, id);

        for page in [receipt, request] {
            assert!(!page.text.contains(CANARY), "{}", page.text);
        }
        assert!(!logged().contains(CANARY));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_takes_a_second_person_is_approved_by_another_one() {
    bounded(async {
        let mut bed = Bed::new().await;
        let ledger = &bed.ledger;
        let strict = desk(ledger, &[&ledger.bed.address], lead("ada"));
        let strict = Arc::into_inner(strict).unwrap();
        bed.show(Arc::new(strict.with_two_person_approval(&[RequestKind::Deletion])));
        let form = bed.get("/file").await;
        let id = filed(&bed.press(&form, "/file", &fields("deletion")).await);
        let receipt = bed.get(&format!("/filed/{id}")).await;
        assert!(
            receipt
                .text
                .contains("Another user must approve this request"),
            "{}",
            receipt.text
        );
        let address = format!("/requests/{id}");
        let approve = format!("{address}/approve");
        let own = bed.get(&address).await;
        assert!(
            own.text
                .contains("You submitted this request, so another user"),
            "{}",
            own.text
        );
        assert!(!own.text.contains(&approve), "it isn't offered");

        // Another user may approve the request.
        bed.visitor(lead("ben"));
        let page = bed.get(&address).await;
        assert!(
            page.text.contains("ada@example.com submitted the request"),
            "{}",
            page.text
        );
        let list = bed.get("/?what=approve").await;
        bed.visitor(lead("ada"));
        assert_eq!(bed.press(&page, &approve, "").await.status, 409);
        let ticked = format!("r={id}&deed=approve");
        let several = bed.press(&list, "/several", &ticked).await;
        assert!(
            several
                .text
                .contains("1 request skipped: you cannot approve"),
            "{}",
            several.text
        );
        let state = async || bed.ledger.state(id.parse().unwrap()).await;
        assert_eq!(state().await, RequestState::AwaitingApproval);
        bed.visitor(lead("ben"));
        assert_eq!(bed.press(&page, &approve, "").await.status, 303);
        let now = bed.ledger.state(id.parse().unwrap()).await;
        assert_eq!(now, RequestState::Open);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_wrong_is_said_at_its_field_and_nothing_is_lost() {
    bounded(async {
        let mut bed = Bed::new().await;
        bed.visitor(lead("ada"));
        let form = bed.get("/file").await;
        let sent = format!(
            "kind=correction&channel=operator&received=2020-01-01&message={CANARY}&who.email=ada"
        );
        let wrong = bed.press(&form, "/file", &sent).await;
        assert_eq!(wrong.status, 422, "{wrong:?}");
        for said in [
            "the value is not a valid email address",
            "href=\"#who.email\"",
            ">ada</textarea>",
            CANARY,
        ] {
            assert!(wrong.text.contains(said), "{said}: {}", wrong.text);
        }
        // The desk applies the same validation as the gateway.
        let late = bed
            .press(
                &wrong,
                "/file",
                &sent.replace("=ada", "=ada%40mail.example"),
            )
            .await;
        assert_eq!(late.status, 422, "{late:?}");
        assert!(
            late.text
                .contains("the time of receipt is more than 90 days ago"),
            "{}",
            late.text
        );
        assert!(
            late.headers.get("etag").is_none_or(|tag| tag == "\"\""),
            "the response must not be cacheable"
        );

        bed.visitor(visitor(true, true));
        let refused = bed.press(&form, "/file", &fields("deletion")).await;
        assert_eq!(refused.status, 403);
        assert!(
            refused.text.contains("RBAC verb create"),
            "{}",
            refused.text
        );
        let ledger = &bed.ledger;
        let ending = desk(ledger, &[&ledger.bed.address], lead("ada"));
        let ending = Arc::into_inner(ending).unwrap().with_new_requests_rejected(true);
        bed.show(Arc::new(ending));
        let closed = bed.press(&form, "/file", &fields("deletion")).await;
        assert_eq!(closed.status, 503);
        assert!(bed.ledger.counts().await.empty, "nothing was submitted");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_without_a_required_identifier_is_recorded_after_confirmation() {
    bounded(async {
        let mut bed = Bed::new().await;
        bed.visitor(lead("ada"));
        let checkbox = "name=\"incomplete\"";
        assert!(!bed.get("/file").await.text.contains(checkbox));

        bed.show(with_second_identifier(&bed.ledger, lead("ada")));
        let form = bed.get("/file").await;
        assert!(form.text.contains(">Customer ID</label>"), "{}", form.text);
        let fields = "kind=deletion&channel=operator&who.customerId=c-1";
        let refused = bed.press(&form, "/file", fields).await;
        assert_eq!(refused.status, 422, "{refused:?}");
        for expected in ["without email", "not known yet", checkbox] {
            assert!(refused.text.contains(expected), "{expected}: {refused:?}");
        }
        assert!(bed.ledger.counts().await.empty);

        let confirmed = format!("{fields}&incomplete=yes");
        let id = filed(&bed.press(&refused, "/file", &confirmed).await);
        let request = bed.get(&format!("/requests/{id}")).await;
        assert_eq!(request.status, 200, "{request:?}");
        assert!(!bed.ledger.counts().await.empty);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configured_identifier_labels_replace_the_derived_ones() {
    bounded(async {
        let mut bed = Bed::new().await;
        let labeled = Arc::into_inner(with_second_identifier(&bed.ledger, lead("ada"))).unwrap();
        let labels = [("email".to_owned(), "Login <email>".to_owned())];
        bed.show(Arc::new(labeled.with_identifier_labels(labels.into())));
        let form = bed.get("/file").await;
        assert!(form.text.contains(">Customer ID</label>"), "{}", form.text);
        let id = filed(&bed.press(&form, "/file", &fields("deletion")).await);
        let address = format!("/requests/{id}");
        let subject = bed.press(&bed.get(&address).await, &address, "").await;
        for page in [form, subject, bed.get("/find").await] {
            assert!(page.text.contains(">Login &lt;email&gt;<"), "{}", page.text);
        }
    })
    .await;
}

/// The statutory deadline runs from the original request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_is_filed_again_keeps_the_day_on_which_they_asked() {
    bounded(async {
        let mut bed = Bed::new().await;
        bed.visitor(lead("ada"));
        let day = Zoned::now().date() - 10.days();
        let fields = fields("access").replace("received=", &format!("received={day}"));
        let id = filed(&bed.press(&bed.get("/file").await, "/file", &fields).await);
        let request = bed.get(&format!("/requests/{id}")).await;
        let shown = day.strftime("<dt>Received</dt><dd>%-d %b %Y").to_string();
        assert!(request.text.contains(&shown), "{}", request.text);

        let again = bed.get(&format!("/file?again={id}")).await;
        for said in [
            &format!("value=\"{day}\""),
            "value=\"access\" required checked",
        ] {
            assert!(again.text.contains(said), "{said}: {}", again.text);
        }
        assert!(!again.text.contains(CANARY), "{}", again.text);
        assert_eq!(bed.get("/file?again=nothing").await.status, 200);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_open_request_of_the_same_type_is_pointed_out() {
    bounded(async {
        let mut bed = Bed::new().await;
        bed.visitor(lead("ada"));
        let submit = async |bed: &Bed, fields: &str| {
            let response = bed.press(&bed.get("/file").await, "/file", fields).await;
            let receipt = bed
                .get(response.headers["location"].to_str().unwrap())
                .await;
            (filed(&response), receipt.text)
        };
        let (first, receipt) = submit(&bed, &fields("deletion")).await;
        assert!(!receipt.contains("already has"), "{receipt}");
        let (_, receipt) = submit(&bed, &fields("access")).await;
        assert!(!receipt.contains("already has"), "{receipt}");
        let (_, receipt) = submit(&bed, &fields("deletion").replace("zanzibar", "Zanzibar")).await;
        let note = format!("already has <a href=\"/requests/{first}\">");
        assert!(receipt.contains(&note), "{receipt}");

        // Without the verb `identify`, the note is omitted: it would disclose whose request the
        // other one is.
        let mut clerk = lead("ben");
        clerk.permissions.identify = false;
        bed.visitor(clerk);
        let (_, receipt) = submit(&bed, &fields("deletion")).await;
        assert!(!receipt.contains("already has"), "{receipt}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_over_the_limit_is_reported_and_not_truncated() {
    bounded(async {
        let mut bed = Bed::new().await;
        bed.visitor(lead("ada"));
        let form = bed.get("/file").await;
        assert!(
            form.text.contains("At most 4000 characters") && !form.text.contains("maxlength"),
            "{}",
            form.text
        );
        let with_message =
            |length| format!("{}&message={}", fields("correction"), "x".repeat(length));
        let rejected = bed.press(&form, "/file", &with_message(4001)).await;
        assert_eq!(rejected.status, 422);
        assert!(
            rejected.text.contains(&"x".repeat(4001)),
            "{}",
            rejected.text
        );
        filed(&bed.press(&form, "/file", &with_message(4000)).await);
    })
    .await;
}
