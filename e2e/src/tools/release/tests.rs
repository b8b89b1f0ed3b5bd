//! Tests downloads against a local file server, with valid, missing, slow and corrupt archives.

use super::super::{COREDNS, ETCD, HELM, KUBERNETES};
use super::*;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

const HURRIED: Patience = Patience {
    connect: 2,
    speed: 1_000_000,
    slow: 1,
};

/// Serves the files in `dir` over HTTP, pausing halfway through each response. Returns the base
/// URL.
async fn serve(folder: PathBuf, pause: Duration) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let folder = folder.clone();
            tokio::spawn(async move {
                let mut request = vec![0; 4096];
                let n = stream.read(&mut request).await.unwrap();
                let request = String::from_utf8_lossy(&request[..n]).into_owned();
                let path = request.split(' ').nth(1).unwrap().trim_start_matches('/');
                let Ok(body) = fs::read(folder.join(path)) else {
                    let none = b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n";
                    return stream.write_all(none).await.unwrap();
                };
                let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", body.len());
                let (one, two) = body.split_at(body.len() / 2);
                // Write errors are expected if the client has given up.
                let _ = stream.write_all(&[head.as_bytes(), one].concat()).await;
                tokio::time::sleep(pause).await;
                let _ = stream.write_all(two).await;
            });
        }
    });
    format!("http://{address}/")
}

/// Writes a release archive that contains the binary `tool` into a mirror directory.
async fn publish(mirror: &Path) -> Release {
    let mut release = Release {
        name: "tool".into(),
        version: "v1".into(),
        url: "https://releases.example/v1/tool-{arch}.tar.gz".into(),
        folder: "tool-{arch}/bin/".into(),
        sums: BTreeMap::new(),
    };
    let (root, folder) = (
        mirror.join("tree"),
        release.folder.replace("{arch}", architecture()),
    );
    fs::create_dir_all(root.join(&folder)).unwrap();
    let program = root.join(&folder).join("tool");
    fs::write(&program, "#!/bin/sh\necho it runs\n").unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(root.join(&folder).join("other"), "not asked for").unwrap();
    let archive = mirror.join(address(&release, "").trim_start_matches("https://"));
    fs::create_dir_all(archive.parent().unwrap()).unwrap();
    let (archive, root) = (archive.display().to_string(), root.display().to_string());
    let top = folder.split('/').next().unwrap();
    run(&["tar", "-czf", &archive, "-C", &root, top])
        .await
        .unwrap();
    let sum = digest(Path::new(&archive), 128).await.unwrap();
    release.sums.insert(architecture().into(), sum);
    release
}

#[tokio::test]
async fn an_archive_is_taken_from_a_mirror_and_only_what_was_asked_for() {
    let (mirror, into) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let release = publish(mirror.path()).await;
    let url = serve(mirror.path().to_owned(), Duration::ZERO).await;
    let fetched = unpack(&release, &url, &["tool"], into.path(), HURRIED).await;
    assert_eq!(fetched.unwrap(), Ok(()));
    let program = into.path().join("tool").display().to_string();
    assert_eq!(run(&[&program]).await.unwrap(), "it runs\n");
    assert_eq!(fs::read_dir(into.path()).unwrap().count(), 1);
}

#[tokio::test]
async fn another_archive_than_was_published_is_refused_and_said() {
    let (mirror, into) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut release = publish(mirror.path()).await;
    let right = release.sums[architecture()].clone();
    let wrong = "0".repeat(128);
    release.sums.insert(architecture().into(), wrong.clone());
    let url = serve(mirror.path().to_owned(), Duration::ZERO).await;
    let refused = unpack(&release, &url, &["tool"], into.path(), HURRIED).await;
    let Err(Trouble::Archive(why)) = refused.unwrap() else {
        panic!("expected a checksum error");
    };
    assert!(why.contains(&right) && why.contains(&wrong), "{why}");
    assert!(!into.path().join("tool").exists());
}

#[tokio::test]
async fn a_missing_archive_is_no_trouble_for_the_next() {
    let (mirror, into) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut release = publish(mirror.path()).await;
    release.url = release.url.replace("v1", "v2");
    let url = serve(mirror.path().to_owned(), Duration::ZERO).await;
    let missing = unpack(&release, &url, &["tool"], into.path(), HURRIED).await;
    let Err(Trouble::Archive(why)) = missing.unwrap() else {
        panic!("expected an archive error");
    };
    assert!(why.contains("/v2/") && why.contains("404"), "{why}");
}

#[tokio::test]
async fn who_is_slow_or_away_is_given_up() {
    let (mirror, into) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let release = publish(mirror.path()).await;
    let slow = serve(mirror.path().to_owned(), Duration::from_secs(3600)).await;
    // A port that was free a moment ago.
    let gone = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let away = format!("http://{}", gone.local_addr().unwrap());
    drop(gone);
    for url in [slow, away] {
        let given_up = unpack(&release, &url, &["tool"], into.path(), HURRIED).await;
        let Err(Trouble::Network(why)) = given_up.unwrap() else {
            panic!("expected a network error for {url}");
        };
        assert!(why.contains(MIRROR_ENV), "{why}");
    }
}

#[test]
fn the_pinned_releases_are_those_that_are_built() {
    let releases = releases().unwrap();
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
