//! Tests how the request lists show and filter by the assignee, legal holds and appeals.

use domicile::requests::model::{PrivacyRequestKind, Submission};
use uuid::Uuid;

use super::casework::{assert_contains, post};
use super::fixture::{DeskFixture, PageResponse, read_only_user, team_lead};
use crate::ledger::fixture::new_deletion;
use crate::with_timeout;

/// Needs escaping in a URL and in HTML.
const BEN: &str = "ben+<b>&co@example.com";
const BEN_IN_URL: &str = "ben%2B%3Cb%3E%26co%40example.com";

fn attributes<'a>(page: &'a PageResponse, prefix: &'a str) -> impl Iterator<Item = &'a str> {
    let values = page.text.split(prefix).skip(1);
    values.map(|rest| rest.split_once('"').unwrap().0)
}

/// Returns the requests on all pages of a list.
async fn listed(fixture: &DeskFixture, path: &str) -> Vec<Uuid> {
    let (mut ids, mut next) = (Vec::new(), Some(path.to_owned()));
    while let Some(path) = next {
        let page = fixture.get(&path).await;
        assert_eq!(page.status, 200, "{path}");
        ids.extend(attributes(&page, "<tr id=\"r-").map(|id| Uuid::parse_str(id).unwrap()));
        let link = attributes(&page, "class=\"next\"><a href=\"").next();
        next = link.map(|url| url.replace("&amp;", "&").replace("&#38;", "&"));
    }
    ids
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn filters_combine_and_survive_paging() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let hold =
            "basis=litigation&reference=7&target=a&target=b&identifier.email=held@mail.example";
        assert_eq!(post(&fixture, "/holds/new", hold).await.status, 303);
        // More than a page of requests match all filters, and each of the last four fails one.
        let mut ids = Vec::new();
        for n in 0..56 {
            let submission = Submission {
                kind: if n == 55 {
                    PrivacyRequestKind::Access
                } else {
                    PrivacyRequestKind::Deletion
                },
                ..new_deletion(if n == 54 {
                    "other@mail.example"
                } else {
                    "held@mail.example"
                })
            };
            ids.push(fixture.ledger.submit(&submission, &fixture.targets()).await);
        }
        let without = |excluded: &[usize]| {
            Vec::from_iter(
                (0..ids.len())
                    .filter(|n| !excluded.contains(n))
                    .map(|n| ids[n]),
            )
        };
        let assign = "SELECT staff.assign(id, 'ada', $2) FROM unnest($1::uuid[]) id";
        let appeal =
            "SELECT ledger.record_appeal(id, gen_random_uuid()) FROM unnest($1::uuid[]) id";
        let superuser = &fixture.ledger.superuser;
        superuser
            .execute(assign, &[&without(&[52, 55]), &BEN])
            .await
            .unwrap();
        superuser
            .execute(assign, &[&vec![ids[55]], &"ada@example.com"])
            .await
            .unwrap();
        superuser.execute(appeal, &[&without(&[53])]).await.unwrap();
        assert_eq!(listed(&fixture, "/open?assignee=me").await, [ids[55]]);

        fixture.set_user(read_only_user(true, false));
        let ben = format!("assignee=user/{BEN_IN_URL}");
        for (query, expected) in [
            (ben.clone(), without(&[52, 55])),
            ("hold=on".into(), without(&[54, 55])),
            ("appeal=on".into(), without(&[53])),
            (
                format!("{ben}&hold=on&appeal=on"),
                without(&[52, 53, 54, 55]),
            ),
            ("assignee=none".into(), vec![ids[52]]),
            ("assignee=none&hold=on".into(), vec![ids[52]]),
            ("assignee=none&kind=access".into(), vec![]),
            ("appeal=on&kind=access".into(), vec![ids[55]]),
            ("appeal=on&state=ready".into(), vec![]),
            ("hold=on&due=late".into(), vec![]),
            (format!("{ben}&kind=access"), vec![]),
            (format!("{ben}&due=late"), vec![]),
        ] {
            assert_eq!(
                listed(&fixture, &format!("/open?{query}")).await,
                expected,
                "{query}"
            );
        }
        let page = fixture.get(&format!("/open?{ben}&hold=on&appeal=on")).await;
        for text in [
            "Assigned to ben+",
            ">On legal hold<",
            "Appeal: Deletion",
            ">ada@example.com</option>",
            "\" selected>ben+",
            "\"hold\" checked",
            "\"appeal\" checked",
        ] {
            assert_contains(&page, text);
        }
        assert!(!page.text.contains("ben+<b>"));
        assert_contains(&fixture.get("/open?assignee=user/cy").await, "selected>cy<");
        assert_contains(&fixture.get("/?what=on-hold").await, "Assigned to ben+");

        let withdraw =
            r#"SELECT gateway.act(id, 'ben', '{"act": "withdraw"}') FROM unnest($1::uuid[]) id"#;
        fixture
            .ledger
            .superuser
            .execute(withdraw, &[&ids])
            .await
            .unwrap();
        let newest_first = Vec::from_iter(without(&[53]).into_iter().rev());
        assert_eq!(listed(&fixture, "/ended?appeal=on").await, newest_first);
        assert_eq!(
            listed(&fixture, "/ended?appeal=on&kind=access").await,
            [ids[55]]
        );
        assert!(
            listed(&fixture, "/ended?appeal=on&state=closed")
                .await
                .is_empty()
        );

        fixture.set_user(read_only_user(false, true));
        for path in ["/open?hold=on", "/ended?appeal=on"] {
            assert_eq!(fixture.get(path).await.status, 403, "{path}");
        }
    })
    .await;
}
