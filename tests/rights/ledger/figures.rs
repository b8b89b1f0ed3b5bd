//! Tests paging through the request register while requests change state. The desk's tests cover
//! the compliance metrics.

use domicile::api::names::rights::Role;
use domicile::api::rights_workflow::Regime;
use domicile::ledger::figures::{Disposition, ReportingYear, current_year};
use jiff::Timestamp;

use super::bed::filing;
use super::desk::{Desk, both, reviewed};
use crate::bounded;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_ends_meanwhile_is_in_the_register_once() {
    bounded(async {
        let desk = Desk::with(&both()).await;
        let ended = desk.file(&reviewed(false), &both()).await;
        desk.finish("a", Some(true)).await;
        desk.finish("b", Some(true)).await;
        let mut filed = vec![ended];
        for _ in 0..4 {
            filed.push(desk.file(&filing("a@mail.example"), &both()).await);
        }
        let reader = desk.bed.ledger("w", Role::Desk);
        let laws = [Regime::EuGdpr];
        let year = ReportingYear::new(current_year(&laws, Timestamp::now()), &laws).unwrap();
        let first = reader.register_page(&year, None, 2).await.unwrap();
        assert_eq!(first.next, Some(filed[1]));
        // Close the open request on the first page and those on later pages.
        desk.finish("a", Some(true)).await;
        desk.finish("b", Some(true)).await;
        let (mut all, mut next) = (first.entries, first.next);
        while let Some(after) = next {
            let part = reader.register_page(&year, Some(after), 2).await.unwrap();
            all.extend(part.entries);
            next = part.next;
        }
        let ids: Vec<_> = all.iter().map(|entry| entry.id).collect();
        assert_eq!(ids, filed);
        assert_eq!(all[1].disposition, Disposition::Open);
        assert_eq!(all[2].disposition, Disposition::Complied);
        assert_eq!(all[2].systems, ["a", "b"]);
        let sample = reader.sample_register(&year, 7, 3).await.unwrap();
        assert_eq!(sample.len(), 3);
        assert_eq!(reader.sample_register(&year, 7, 3).await.unwrap(), sample);
    })
    .await;
}
