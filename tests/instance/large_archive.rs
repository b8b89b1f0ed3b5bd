//! Backups and restores with an unreliable bucket, and listings of a simulated large archive.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use domicile::backup::base_backup::RecoveryTarget;
use domicile::backup::bucket::BackupBucket;
use domicile::backup::layout::{WalObject, segment_name};
use domicile::backup::wal_listing::WalListing;
use domicile::operator::backup::location::LocationController;
use domicile::operator::backup::store::restore::query_progress;
use serde_json::json;

use crate::backup::{WAL_SEGMENT_BYTES, wait_for_archive};
use crate::backup_controllers::fixture::{OperatorFixture, SECRETS_PATH};
use crate::bucket_access::BucketAccess;
use crate::fixture::{Fixture, Node, pids_with_children, wait_until};
use crate::minio::Minio;
use crate::restore::fixture::BackupFixture;
use crate::subnet::Subnet;
use crate::unreliable_proxy::{CHUNK_BYTES, UnreliableProxy};

pub const PAGE_LATENCY: Duration = Duration::from_millis(150);
const SEGMENTS: u64 = 3_000_000;

/// The archive has three terms. A late upload has left a gap, and the last term has only two segments.
fn object_name(index: u64) -> String {
    let number = index + u64::from(index >= SEGMENTS - 4);
    let timeline = 1 + u32::from(number >= 1_000_000) + u32::from(index >= SEGMENTS - 2);
    WalObject {
        term: timeline.into(),
        file: segment_name(timeline, number, WAL_SEGMENT_BYTES),
        partial_len: None,
    }
    .name()
}

fn list_page(query: &BTreeMap<String, String>) -> String {
    let get = |name: &str| query.get(name).map_or("", String::as_str);
    let (mut entries, mut token) = (Vec::new(), None);
    if get("delimiter").is_empty() {
        let after = get("prefix")
            .max(get("start-after"))
            .max(get("continuation-token"));
        let (mut first, mut end) = (0, SEGMENTS);
        while first < end {
            let middle = first.midpoint(end);
            if *object_name(middle) > *after {
                end = middle;
            } else {
                first = middle + 1;
            }
        }
        let mut names = Vec::from_iter(
            (first..SEGMENTS)
                .map(object_name)
                .take_while(|name| name.starts_with(get("prefix")))
                .take(1001),
        );
        if names.len() > 1000 {
            names.pop();
            token = names.last().cloned();
        }
        entries.extend(names.iter().map(|name| format!("<Contents><Key>{name}</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>")));
    } else {
        entries.extend((1..=3).map(|term| {
            format!("<CommonPrefixes><Prefix>wal/{term:08}/</Prefix></CommonPrefixes>")
        }));
    }
    entries.extend(
        token
            .iter()
            .map(|token| format!("<NextContinuationToken>{token}</NextContinuationToken>")),
    );
    format!(
        "<ListBucketResult><IsTruncated>{}</IsTruncated>{}</ListBucketResult>",
        token.is_some(),
        entries.concat()
    )
}

/// Serves listings of the archive, each after `latency`, and counts them.
pub async fn simulate_archive(
    access: &BucketAccess,
    latency: Duration,
) -> (BackupBucket, Arc<AtomicU64>) {
    let listener = tokio::net::TcpListener::bind((Subnet::new().address(1), 0))
        .await
        .unwrap();
    let (mut access, requests) = (access.clone(), Arc::<AtomicU64>::default());
    access.config.endpoint = format!("http://{}", listener.local_addr().unwrap()).into();
    let counter = requests.clone();
    let handler = async move |uri: axum::http::Uri| {
        counter.fetch_add(1, Relaxed);
        tokio::time::sleep(latency).await;
        list_page(
            &reqwest::Url::parse(&format!("http://localhost{uri}"))
                .unwrap()
                .query_pairs()
                .into_owned()
                .collect(),
        )
    };
    tokio::spawn(domicile::shared::http::serve_routes(
        listener,
        axum::Router::new().fallback(handler),
    ));
    (access.bucket(""), requests)
}

#[tokio::test]
async fn listings_skip_the_wal_that_they_do_not_need() {
    let minio = Minio::start(&Subnet::new(), 1).await;
    let (bucket, requests) = simulate_archive(&minio, Duration::ZERO).await;
    let gap = (SEGMENTS - 4) * WAL_SEGMENT_BYTES;
    let tail = WalListing::read_tail(&bucket, WAL_SEGMENT_BYTES)
        .await
        .unwrap()
        .summary;
    assert_eq!(
        (tail.resume_lsn(), tail.latest_timeline_and_term()),
        (Some(gap), Some((3, 3)))
    );
    assert!(requests.swap(0, Relaxed) < 40);
    let start = gap - 2500 * WAL_SEGMENT_BYTES + 40;
    let listed = WalListing::read_from(&bucket, WAL_SEGMENT_BYTES, start)
        .await
        .unwrap()
        .summary;
    assert_eq!(
        (listed.first_gap(start), listed.end()),
        (Some((gap, gap + WAL_SEGMENT_BYTES)), tail.end())
    );
    assert_eq!(requests.load(Relaxed), 5);
}

/// Returns the path of the archiver's status file in /proc.
fn archiver_status(node: &Node) -> String {
    let arguments = format!("archive\0--run-dir\0{}\0", node.config.run_dir.display());
    let is_archiver = |pid: &i32| {
        std::fs::read_to_string(format!("/proc/{pid}/cmdline"))
            .is_ok_and(|line| line.contains(&arguments))
    };
    let pids = pids_with_children(std::process::id().try_into().unwrap());
    format!(
        "/proc/{}/status",
        pids.into_iter().find(is_archiver).unwrap()
    )
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make soak: waits through two outages"]
async fn backup_and_restore_outlast_resets_and_an_outage() {
    let (fixture, minio) = (
        Fixture::new(1, "Preferred"),
        Minio::start(&Subnet::new(), 1).await,
    );
    let proxy = UnreliableProxy::start(&minio).await;
    let mut backups = BackupFixture::in_bucket(&proxy.access, &fixture, 1);
    backups.access = minio.clone();
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let lineage = backups.wait_for_lineage().await;
    // Memory that earlier backups left behind once crashed the archiver during an outage.
    let archiver = archiver_status(&node);
    let reserved_kib = || {
        let status = std::fs::read_to_string(&archiver).unwrap();
        status
            .split_once("VmData:")
            .unwrap()
            .1
            .split_whitespace()
            .next()
            .unwrap()
            .parse::<u64>()
            .unwrap()
    };
    // Sampled before any load, because WAL uploads make the heap swing by 50 MiB.
    let initial_kib = reserved_kib();
    node.app_sql(
        "CREATE TABLE customer AS SELECT sha512(g::text::bytea) FROM generate_series(1, 2000000) g",
    )
    .await
    .unwrap();
    wait_for_archive(&node, &lineage).await;
    proxy.traffic.reset_every.store(5 * CHUNK_BYTES, Relaxed);
    let outage = async {
        proxy
            .interrupt_after(CHUNK_BYTES, Duration::from_secs(15))
            .await;
        fixture.instance_status(1)
    };
    let (_, status) = tokio::join!(backups.take_base_backup(&fixture, "s-1"), outage);
    assert_eq!(status.failed_backup, None);
    // The other half of the archiver's limit must be free for the next backup's seven chunks.
    let growth_mib = reserved_kib().saturating_sub(initial_kib) >> 10;
    assert!(growth_mib < 128, "{growth_mib} MiB");
    assert!(status.backup_progress.unwrap().starts_with("copied "));

    backups.access = proxy.access.clone();
    let destination = Fixture::new(1, "Preferred");
    let pod = json!({"status": {"podIP": destination.address(1), "initContainerStatuses": [
        {"name": "restore", "state": {"running": {}}, "image": "", "imageID": "", "ready": false, "restartCount": 0}]}});
    let pods = [serde_json::from_value(pod).unwrap()];
    let (record, (), _) = tokio::join!(
        Box::pin(backups.restore(&destination, RecoveryTarget::Latest, &[])),
        proxy.interrupt_after(CHUNK_BYTES, Duration::from_secs(40)),
        wait_until("the operator reads the restore's progress", async || {
            let progress = query_progress(&pods).await;
            progress.is_some_and(|progress| progress.to_string().starts_with("copied "))
        })
    );
    record.unwrap();
    let restored = destination.start(1);
    destination.wait_for_ready(1).await;
    assert_eq!(
        restored
            .app_sql("SELECT count(*) FROM customer")
            .await
            .unwrap(),
        "2000000"
    );
    assert!(proxy.traffic.resets.load(Relaxed) >= 2);
}

#[tokio::test]
#[ignore = "make soak: clones a standby"]
async fn clone_from_another_region_is_compressed_and_reports_progress() {
    // The wrapper records its arguments, and then waits until the test has removed them.
    const SCRIPT: &str = r#"ln -s "$1"/* . && rm pg_basebackup && printf '#!/bin/sh
        %s/pg_basebackup "$@" || exit; cd %s; echo "$@" >arguments; while [ -e arguments ]; do sleep 0.1; done
        ' "$1" "$PWD" >pg_basebackup && chmod +x pg_basebackup"#;
    let mut fixture = Fixture::new(2, "Preferred");
    let dir = fixture.dir.path().join("bin");
    std::fs::create_dir(&dir).unwrap();
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", SCRIPT, "sh"]).arg(&fixture.bin_dir);
    assert!(shell.current_dir(&dir).status().unwrap().success());
    fixture.bin_dir.clone_from(&dir);
    fixture.update_store(|store| {
        for instance in &mut store.status.as_mut().unwrap().instances {
            instance.region = Some(format!("region-of-{}", instance.name));
        }
    });
    let _nodes = [fixture.start(1), fixture.start(2)];
    let read_arguments = || std::fs::read_to_string(dir.join("arguments")).unwrap_or_default();
    wait_until("the clone reports its progress", async || {
        let message = fixture.instance_status(2).message.unwrap_or_default();
        message.contains("from primary s-1: copied ") && !read_arguments().is_empty()
    })
    .await;
    assert!(read_arguments().contains("--compress server-zstd"));
    std::fs::remove_file(dir.join("arguments")).unwrap();
    fixture.wait_for_ready(2).await;
}

/// Forwards a request to MinIO. A listing that ends in a lineage's WAL continues with `pages` of simulated segments.
async fn extend_listing(
    request: axum::extract::Request,
    minio: &str,
    pages: u64,
) -> axum::response::Response {
    use axum::response::IntoResponse as _;
    let (parts, body) = request.into_parts();
    let url = reqwest::Url::parse(&format!("{minio}{}", parts.uri)).unwrap();
    let query = BTreeMap::from_iter(url.query_pairs().into_owned());
    let continuation = |page: u64| {
        format!(
            "<IsTruncated>true</IsTruncated><NextContinuationToken>{page}</NextContinuationToken>"
        )
    };
    if let Some(page) = query
        .get("continuation-token")
        .map(|token| token.parse::<u64>().unwrap())
    {
        tokio::time::sleep(PAGE_LATENCY).await;
        let now = jiff::Timestamp::now();
        let objects = Vec::from_iter((2..1002).map(|index| {
            let object = WalObject {
                term: 1,
                file: segment_name(1, page * 1000 + index, WAL_SEGMENT_BYTES),
                partial_len: None,
            };
            let key = format!("<Key>p/n/s/u-1_00000001/{}</Key>", object.name());
            format!("<Contents>{key}<Size>1</Size><LastModified>{now}</LastModified></Contents>")
        }));
        let next = if page + 1 < pages {
            continuation(page + 1)
        } else {
            String::new()
        };
        return format!(
            "<ListBucketResult>{next}{}</ListBucketResult>",
            objects.concat()
        )
        .into_response();
    }
    let tls = domicile::shared::postgres::tls_client_config(
        Some(crate::fixture::TestCa::new().pem.as_bytes()),
        None,
    )
    .unwrap();
    let client = reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .no_proxy()
        .build()
        .unwrap();
    let response = client
        .request(parts.method, url)
        .headers(parts.headers)
        .body(axum::body::to_bytes(body, 1 << 20).await.unwrap())
        .send()
        .await
        .unwrap();
    let (status, headers, body) = (
        response.status(),
        response.headers().clone(),
        response.bytes().await.unwrap(),
    );
    match std::str::from_utf8(&body) {
        Ok(xml) if query.contains_key("list-type") && xml.contains("wal/00000001/") => xml
            .replace("<IsTruncated>false</IsTruncated>", &continuation(0))
            .into_response(),
        _ => (status, headers, body).into_response(),
    }
}

/// Returns how long a new operator takes to destroy an expired key, with a listing of so many `pages`.
pub async fn time_key_expiry(pages: u64) -> Duration {
    let minio = Minio::start(&Subnet::new(), 1).await;
    let (listener, upstream) = (
        tokio::net::TcpListener::bind((minio.host.as_str(), 0))
            .await
            .unwrap(),
        minio.endpoint.clone(),
    );
    let fixture = OperatorFixture::with_endpoint(
        &format!("http://{}", listener.local_addr().unwrap()),
        minio,
    );
    tokio::spawn(domicile::shared::http::serve_routes(
        listener,
        axum::Router::new()
            .fallback(async move |request| extend_listing(request, &upstream, pages).await),
    ));
    fixture
        .reconcile_location(&LocationController::new(fixture.ctx.clone()))
        .await;
    let status = fixture.reconcile_store(&fixture.backup_controller()).await;
    fixture
        .upload_backup(status["wanted"]["id"].as_str().unwrap())
        .await;
    fixture
        .server
        .update(&format!("{SECRETS_PATH}/s-backup-keys"), |secret| {
            for day in ["2020-01-01", "2020-01-02"] {
                secret["data"][day] = serde_json::json!(k8s_openapi::ByteString(
                    domicile::shared::encryption::KeyPair::new()
                        .private()
                        .into()
                ));
            }
        });
    let controller = fixture.backup_controller();
    wait_until("the key is destroyed", async || {
        // The operator cancels a reconcile after five minutes.
        let status = tokio::time::timeout(
            Duration::from_secs(300),
            fixture.reconcile_store(&controller),
        )
        .await
        .unwrap();
        let is_destroyed = !fixture.secret("s-backup-keys").contains_key("2020-01-01");
        assert!(!is_destroyed || status["reason"].is_null(), "{status}");
        is_destroyed
    })
    .await
}

#[tokio::test]
#[ignore = "make soak: lists for over a minute"]
async fn backup_keys_expire_after_a_listing_that_spans_reconciles() {
    Box::pin(time_key_expiry(420)).await;
}
