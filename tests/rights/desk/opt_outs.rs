//! Tests the purposes of opt-outs in the desk's form, letters and compliance metrics.

use domicile::ledger::legal_holds::today;

use super::appeals::{assert_shows, submitted_id};
use super::casework::post;
use super::fixture::{CANARY, DeskFixture, team_lead};
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_to_limit_has_its_own_wording_and_metrics() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let submit = async |purposes: &str| {
            let fields = format!(
                "kind=opt-out&channel=operator&who.email={CANARY}%40mail.example&{purposes}"
            );
            fixture
                .submit_form(&fixture.get("/file").await, "/file", &fields)
                .await
        };
        let rejected = submit("purposes=sale&purposes=processing").await;
        assert_shows(&rejected, "submit it as a separate request");
        assert_shows(&rejected, r#"value="processing" checked"#);
        let restriction = submitted_id(&submit("purposes=processing").await);
        assert_shows(
            &fixture.get(&format!("/requests/{restriction}")).await,
            "/approve",
        );
        submitted_id(&submit("").await);
        submitted_id(&submit("purposes=sale&purposes=sensitive").await);

        let path = format!(
            "/requests/{}",
            submitted_id(&submit("purposes=sensitive").await)
        );
        let (path, _duplicate) = path.split_once('?').unwrap();
        let page = fixture.get(path).await;
        assert_shows(&page, "<dd>Sensitive information (request to limit)</dd>");
        fixture
            .submit_form(&page, &format!("{path}/close"), "")
            .await;
        let letter = fixture.get(&format!("{path}/letters")).await;
        assert_shows(
            &letter,
            "We have stopped using or disclosing your sensitive",
        );
        assert!(!letter.text.contains("selling"));

        let metrics = fixture.get("/figures.csv").await.text;
        let received = metrics
            .lines()
            .filter_map(|line| line.split_once(",received,"));
        let received = Vec::from_iter(
            received.map(|(title, counts)| (title.contains("requests to limit"), counts)),
        );
        assert_eq!(
            received[..2],
            [(false, "0,0,0,3"), (true, "0,0,0,2")],
            "{metrics}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn staff_record_an_opt_in() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        assert_eq!(post(&fixture, "/opt-in", "").await.status, 403);
        fixture.set_user(team_lead("ada"));
        let email = format!("email={CANARY}%40mail.example");
        let fields = format!("kind=opt-out&channel=operator&purposes=sale&who.{email}");
        let form = fixture.get("/file").await;
        let id = submitted_id(&fixture.submit_form(&form, "/file", &fields).await);
        let path = format!("/requests/{id}");
        let superuser = &fixture.ledger.superuser;
        let backdate = "UPDATE ledger.suppression SET since = '2020-01-01T12:00Z'";
        let form = fixture.get("/opt-in").await;
        let opt_in = async |date: &str| {
            let fields = format!("identifier.{email}&purpose=sale&date={date}");
            fixture.submit_form(&form, "/opt-in", &fields).await
        };
        let page = fixture.get(&path).await;
        fixture
            .submit_form(&page, &format!("{path}/close"), "")
            .await;
        superuser.batch_execute(backdate).await.unwrap();
        let suppressed = "SELECT FROM ledger.suppression WHERE 'sale' = ANY (purposes)";
        assert_eq!(opt_in("2999-01-01").await.status, 400);
        assert_shows(&opt_in("2020-01-01").await, "a new consent is required");
        assert_ne!(superuser.execute(suppressed, &[]).await.unwrap(), 0);
        assert_eq!(opt_in("2020-01-01&time=12:01").await.status, 303);
        assert_shows(&opt_in(&today().to_string()).await, "have no opt-out");
        assert_eq!(superuser.execute(suppressed, &[]).await.unwrap(), 0);
    })
    .await;
}
