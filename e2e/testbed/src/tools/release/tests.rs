//! Tests downloads against a local file server, with valid, missing, slow and corrupt archives.

use super::super::{COREDNS, ETCD, HELM, KUBERNETES};
use super::*;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket};

/// For downloads that must complete, even if the machine stalls.
const LENIENT_LIMITS: DownloadLimits = DownloadLimits {
    connect_timeout_secs: 60,
    min_bytes_per_sec: 1,
    speed_window_secs: 60,
};

/// For downloads that must be abandoned.
const SHORT_LIMITS: DownloadLimits = DownloadLimits {
    connect_timeout_secs: 2,
    min_bytes_per_sec: 1_000_000,
    speed_window_secs: 1,
};

/// Serves the files in `dir` over HTTP, pausing halfway through each response. Returns the base
/// URL.
async fn serve(dir: PathBuf, pause: Duration) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let dir = dir.clone();
            tokio::spawn(async move {
                let mut request = vec![0; 4096];
                let n = stream.read(&mut request).await.unwrap();
                let request = String::from_utf8_lossy(&request[..n]).into_owned();
                let path = request.split(' ').nth(1).unwrap().trim_start_matches('/');
                let Ok(body) = fs::read(dir.join(path)) else {
                    let not_found = b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n";
                    return stream.write_all(not_found).await.unwrap();
                };
                let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", body.len());
                let (first_half, second_half) = body.split_at(body.len() / 2);
                // Write errors are expected if the client has given up.
                let _ = stream
                    .write_all(&[head.as_bytes(), first_half].concat())
                    .await;
                tokio::time::sleep(pause).await;
                let _ = stream.write_all(second_half).await;
            });
        }
    });
    format!("http://{address}/")
}

/// Writes a release archive that contains the binary `tool` into a mirror directory.
///
/// `name` must be unique among the tests: it names the log file from which a download reads curl's
/// error.
async fn publish(mirror: &Path, name: &str) -> Release {
    let mut release = Release {
        name: name.into(),
        version: "v1".into(),
        url: "https://releases.example/v1/tool-{arch}.tar.gz".into(),
        folder: "tool-{arch}/bin/".into(),
        sums: BTreeMap::new(),
    };
    let (root, binary_dir) = (
        mirror.join("tree"),
        release.folder.replace("{arch}", architecture()),
    );
    fs::create_dir_all(root.join(&binary_dir)).unwrap();
    let binary = root.join(&binary_dir).join("tool");
    fs::write(&binary, "#!/bin/sh\necho it runs\n").unwrap();
    fs::set_permissions(&binary, fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(root.join(&binary_dir).join("other"), "not asked for").unwrap();
    let archive = mirror.join(archive_url(&release, "").trim_start_matches("https://"));
    fs::create_dir_all(archive.parent().unwrap()).unwrap();
    let (archive, root) = (archive.display().to_string(), root.display().to_string());
    let top = binary_dir.split('/').next().unwrap();
    run(&["tar", "-czf", &archive, "-C", &root, top])
        .await
        .unwrap();
    let sum = digest(Path::new(&archive), 128).await.unwrap();
    release.sums.insert(architecture().into(), sum);
    release
}

#[tokio::test]
async fn extracts_only_requested_binaries_from_mirror() {
    let (mirror, target_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let release = publish(mirror.path(), "test-valid").await;
    let url = serve(mirror.path().to_owned(), Duration::ZERO).await;
    let fetched =
        fetch_and_unpack(&release, &url, &["tool"], target_dir.path(), LENIENT_LIMITS).await;
    assert_eq!(fetched.unwrap(), Ok(()));
    let binary = target_dir.path().join("tool").display().to_string();
    assert_eq!(run(&[&binary]).await.unwrap(), "it runs\n");
    assert_eq!(fs::read_dir(target_dir.path()).unwrap().count(), 1);
}

#[tokio::test]
async fn rejects_archive_with_wrong_checksum() {
    let (mirror, target_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut release = publish(mirror.path(), "test-corrupt").await;
    let actual = release.sums[architecture()].clone();
    let pinned = "0".repeat(128);
    release.sums.insert(architecture().into(), pinned.clone());
    let url = serve(mirror.path().to_owned(), Duration::ZERO).await;
    let result =
        fetch_and_unpack(&release, &url, &["tool"], target_dir.path(), LENIENT_LIMITS).await;
    let Err(FetchError::Archive(reason)) = result.unwrap() else {
        panic!("expected a checksum error");
    };
    assert!(
        reason.contains(&actual) && reason.contains(&pinned),
        "{reason}"
    );
    assert!(!target_dir.path().join("tool").exists());
}

#[tokio::test]
async fn missing_archive_is_not_a_network_error() {
    let (mirror, target_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut release = publish(mirror.path(), "test-missing").await;
    release.url = release.url.replace("v1", "v2");
    let url = serve(mirror.path().to_owned(), Duration::ZERO).await;
    let result =
        fetch_and_unpack(&release, &url, &["tool"], target_dir.path(), LENIENT_LIMITS).await;
    let Err(FetchError::Archive(reason)) = result.unwrap() else {
        panic!("expected an archive error");
    };
    assert!(
        reason.contains("/v2/") && reason.contains("404"),
        "{reason}"
    );
}

#[tokio::test]
async fn abandons_slow_or_unreachable_server() {
    let (mirror, target_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let release = publish(mirror.path(), "test-slow").await;
    let slow = serve(mirror.path().to_owned(), Duration::from_secs(3600)).await;
    // A bound socket that does not listen refuses connections, and no other test can take its port.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let unreachable = format!("http://{}", socket.local_addr().unwrap());
    for url in [slow, unreachable] {
        let result =
            fetch_and_unpack(&release, &url, &["tool"], target_dir.path(), SHORT_LIMITS).await;
        let Err(FetchError::Network(reason)) = result.unwrap() else {
            panic!("expected a network error for {url}");
        };
        assert!(reason.contains(MIRROR_ENV), "{reason}");
    }
}

#[test]
fn pinned_releases_match_tool_versions() {
    let releases = pinned_releases().unwrap();
    for tool in [KUBERNETES, ETCD, COREDNS, HELM] {
        let release = releases.iter().find(|r| r.name == tool.name).unwrap();
        assert_eq!(release.version, tool.version, "{}", tool.name);
        let bare = tool.version.trim_start_matches('v');
        assert!(release.url.starts_with("https://") && release.url.contains(bare));
        for arch in ["amd64", "arm64"] {
            let sum = &release.sums[arch];
            assert!([64, 128].contains(&sum.len()) && sum.bytes().all(|b| b.is_ascii_hexdigit()));
        }
    }
}
