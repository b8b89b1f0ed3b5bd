//! Tests paging through the request register while requests change state. The desk's tests cover
//! the compliance metrics.

use domicile::api::names::rights::Role;
use domicile::api::rights_workflow::Regime;
use domicile::ledger::compliance_metrics::{ReportingYear, current_year};
use domicile::requests::outcome::Disposition;
use jiff::Timestamp;

use super::fixture::new_deletion;
use super::ledger_fixture::{LedgerFixture, two_targets, unique_deletion};
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_closed_between_pages_appears_once() {
    with_timeout(async {
        let fixture = LedgerFixture::with_targets(&two_targets()).await;
        let closed = fixture
            .submit(&unique_deletion(false), &two_targets())
            .await;
        fixture.finish_steps("a", Some(true)).await;
        fixture.finish_steps("b", Some(true)).await;
        let mut submitted = vec![closed];
        for _ in 0..4 {
            submitted.push(
                fixture
                    .submit(&new_deletion("a@mail.example"), &two_targets())
                    .await,
            );
        }
        let reader = fixture.postgres.ledger("w", Role::Desk);
        let laws = [Regime::EuGdpr];
        let year = ReportingYear::new(current_year(&laws, Timestamp::now()), &laws).unwrap();
        let first = reader.register_page(&year, None, 2).await.unwrap();
        assert_eq!(first.next, Some(submitted[1]));
        // Close the open request on the first page and those on later pages.
        fixture.finish_steps("a", Some(true)).await;
        fixture.finish_steps("b", Some(true)).await;
        let (mut entries, mut next) = (first.entries, first.next);
        while let Some(after) = next {
            let page = reader.register_page(&year, Some(after), 2).await.unwrap();
            entries.extend(page.entries);
            next = page.next;
        }
        let ids: Vec<_> = entries.iter().map(|entry| entry.id).collect();
        assert_eq!(ids, submitted);
        assert_eq!(entries[1].disposition, Disposition::Open);
        assert_eq!(entries[2].disposition, Disposition::Complied);
        assert_eq!(entries[2].systems, ["a", "b"]);
        let sample = reader.sample_register(&year, 7, 3).await.unwrap();
        assert_eq!(sample.len(), 3);
        assert_eq!(reader.sample_register(&year, 7, 3).await.unwrap(), sample);
    })
    .await;
}
