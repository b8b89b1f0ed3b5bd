//! Tests the archive layout, the manifest and the handling of truncated exports.

use std::collections::BTreeMap;
use std::io::Read as _;

use super::*;
use domicile_requests::evidence::Evidence;
use domicile_requests::export_format;
use domicile_requests::export_format::FrameTag;
use ring::digest::{SHA256, digest};
use serde_json::json;

/// In-memory chunks, keyed by queue.
#[derive(Default)]
struct InMemoryChunks(BTreeMap<i32, Vec<Vec<u8>>>);

impl ChunkSource for InMemoryChunks {
    fn read_chunk(&mut self, queue: i32, number: i32) -> io::Result<Zeroizing<Vec<u8>>> {
        let part = self.0.get(&queue).and_then(|p| p.get(number as usize));
        part.map(|chunk| Zeroizing::new(chunk.clone()))
            .ok_or_else(malformed_export)
    }
}

fn timestamp(text: &str) -> Timestamp {
    text.parse().unwrap()
}

/// Builds the archive input for the given targets and their frames, split into small chunks.
fn build_input(targets: &[(&str, Vec<Frame>)]) -> (ArchiveContents, InMemoryChunks) {
    let mut source = InMemoryChunks::default();
    let mut parts = Vec::new();
    for ((target, frames), queue) in targets.iter().zip(1..) {
        let mut stream = Vec::new();
        for frame in frames {
            let (tag, content) = match frame {
                Frame::Collection(name) => (FrameTag::Collection, name.as_bytes()),
                Frame::Record(json) => (FrameTag::Record, &json[..]),
                Frame::File(name) => (FrameTag::File, name.as_bytes()),
                Frame::Bytes(bytes) => (FrameTag::Bytes, &bytes[..]),
            };
            export_format::write_frame(&mut stream, tag, content);
        }
        let chunks: Vec<Vec<u8>> = stream.chunks(700).map(<[u8]>::to_vec).collect();
        parts.push(ArchivePart {
            target: (*target).to_owned(),
            queue: -queue,
            chunk_count: i32::try_from(chunks.len()).unwrap(),
            exported_at: timestamp("2027-01-02T10:00:00Z"),
            evidence: Evidence::default(),
            excluded: Default::default(),
        });
        source.0.insert(-queue, chunks);
    }
    let contents = ArchiveContents {
        request: Uuid::nil(),
        received_at: timestamp("2027-01-01T10:00:00Z"),
        received_on: "2027-01-01".parse().unwrap(),
        ready_at: timestamp("2027-01-02T10:00:00Z"),
        parts,
        omitted: Vec::new(),
    };
    (contents, source)
}

/// Extracts every file that the central directory lists.
fn unzip(archive: Vec<u8>) -> BTreeMap<String, Vec<u8>> {
    let mut zip = zip::ZipArchive::new(io::Cursor::new(archive)).unwrap();
    let mut files = BTreeMap::new();
    for n in 0..zip.len() {
        let mut file = zip.by_index(n).unwrap();
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).unwrap();
        assert!(file.enclosed_name().is_some(), "{}", file.name());
        assert!(files.insert(file.name().to_owned(), bytes).is_none());
    }
    files
}

fn collection(name: &str) -> Frame {
    Frame::Collection(name.to_owned())
}

fn record(value: &Value) -> Frame {
    Frame::Record(value.to_string().into_bytes())
}

fn file_text(files: &BTreeMap<String, Vec<u8>>, path: &str) -> String {
    let bytes = files
        .get(path)
        .unwrap_or_else(|| panic!("{path} in {:?}", files.keys()));
    String::from_utf8(bytes.clone()).unwrap()
}

#[test]
fn archive_contains_html_json_files_and_checksums() {
    let order = json!({"id": 1, "what": "<b>tea</b>"});
    let photo = vec![7; 3_000];
    let (contents, mut source) = build_input(&[
        (
            "con",
            vec![
                collection("shop.orders"),
                record(&order),
                record(&json!({"id": 2, "what": null})),
                Frame::File("u/1/../photo #1.jpg".to_owned()),
                Frame::Bytes(photo[..1_000].to_vec()),
                Frame::Bytes(photo[1_000..].to_vec()),
                Frame::File("u/1/../photo #1.jpg".to_owned()),
                collection("shop.orders"),
                record(&json!({"id": 3})),
            ],
        ),
        ("nothing", vec![]),
    ]);
    let files = unzip(write_archive(Vec::new(), &contents, &mut source).unwrap());
    let names: Vec<&str> = files.keys().map(String::as_str).collect();
    assert_eq!(
        names,
        [
            "_con/_con.html",
            "_con/files/u_1_.._photo #1-2.jpg",
            "_con/files/u_1_.._photo #1.jpg",
            "_con/shop.orders-2.json",
            "_con/shop.orders.json",
            "index.html",
            "manifest.json",
        ]
    );
    let orders: Value = serde_json::from_str(&file_text(&files, "_con/shop.orders.json")).unwrap();
    assert_eq!(orders, json!([order, {"id": 2, "what": null}]));
    assert_eq!(files["_con/files/u_1_.._photo #1.jpg"], photo);
    let page = file_text(&files, "_con/_con.html");
    assert!(
        page.contains("&lt;b&gt;tea") && !page.contains("<b>"),
        "{page}"
    );
    assert!(page.contains("href=\"./files/u_1_.._photo%20%231-2.jpg\""));
    let index = file_text(&files, "index.html");
    assert!(
        index.contains("href=\"./_con/_con.html\"") && index.contains("nothing: no data found")
    );

    let manifest: Value = serde_json::from_str(&file_text(&files, "manifest.json")).unwrap();
    let entries = manifest["files"].as_array().unwrap();
    assert_eq!(entries.len(), files.len() - 1);
    for file in entries {
        let bytes = &files[file["path"].as_str().unwrap()];
        let hash = digest(&SHA256, bytes);
        let hash = hex::encode(hash);
        assert_eq!(
            (&file["sha256"], &file["bytes"]),
            (&json!(hash), &json!(bytes.len()))
        );
    }
    assert_eq!(manifest["targets"][0]["records"], 3);
    assert_eq!(manifest["targets"][0]["files"], 2);
}

#[test]
fn splits_long_table_into_pages() {
    let row = json!({"text": "x".repeat(100_000)});
    let mut frames = vec![collection("mails")];
    frames.extend((0..50).map(|_| record(&row)));
    let (contents, mut source) = build_input(&[("mail", frames)]);
    let files = unzip(write_archive(Vec::new(), &contents, &mut source).unwrap());
    let pages: Vec<&String> = files
        .keys()
        .filter(|k| k.starts_with("mail/") && k.ends_with(".html"))
        .collect();
    assert_eq!(
        pages,
        ["mail/mail-2.html", "mail/mail-3.html", "mail/mail.html"]
    );
    for page in pages {
        let page = file_text(&files, page);
        assert!(page.contains("<h2>mails</h2>") && page.ends_with("</table>\n"));
    }
    assert!(file_text(&files, "index.html").contains("page 3"));
}

#[test]
fn fails_on_truncated_or_missing_chunks() {
    let frames = vec![collection("a"), record(&json!({"x": "y".repeat(2_000)}))];
    let (mut contents, mut source) = build_input(&[("a", frames)]);
    contents.parts[0].chunk_count -= 1;
    assert!(write_archive(Vec::new(), &contents, &mut source).is_err());
    contents.parts[0].chunk_count += 2;
    assert!(write_archive(Vec::new(), &contents, &mut source).is_err());
}

/// Pages through a part, and returns each item's position and name.
fn review_items(chunks: &mut InMemoryChunks, part: &ArchivePart) -> BTreeMap<i64, String> {
    let (mut items, mut next) = (BTreeMap::new(), Some(review::Cursor::default()));
    while let Some(cursor) = next {
        let page = review::read_page(chunks, part, cursor).unwrap();
        items.extend(page.items.into_iter().map(|(position, item)| match item {
            review::Item::Collection(name) | review::Item::File { name, .. } => (position, name),
            review::Item::Record(record) => (position, record["name"].as_str().unwrap().to_owned()),
        }));
        next = page.next;
    }
    items
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(32))]

    /// Each group is a file, or a collection with that many records.
    #[test]
    fn archive_omits_exactly_what_the_review_left_out(
        groups in proptest::collection::vec(proptest::option::of(0..150_usize), 1..5),
        padding in 0..1_500_usize,
        stride in 2..9_usize,
    ) {
        // The names of the items, each with that of its group.
        let (mut frames, mut names) = (Vec::new(), Vec::new());
        for (n, records) in groups.into_iter().enumerate() {
            let group = format!("group-{n}-");
            names.push((group.clone(), group.clone()));
            match records {
                None => frames.extend([Frame::File(group.clone()), Frame::Bytes(group.repeat(padding / 8).into())]),
                Some(_) => frames.push(Frame::Collection(group.clone())),
            }
            for m in 0..records.unwrap_or(0) {
                let name = format!("record-{n}-{m}-");
                frames.push(Frame::Record(json!({"name": name, "padding": " ".repeat(padding)}).to_string().into()));
                names.push((name, group.clone()));
            }
        }
        let (mut contents, mut chunks) = build_input(&[("shop", frames)]);
        let items = review_items(&mut chunks, &contents.parts[0]);
        assert!(items.values().eq(names.iter().map(|(name, _)| name)));

        let excluded = BTreeMap::from_iter(items.into_iter().skip(padding % 2).step_by(stride));
        contents.parts[0].excluded = excluded.keys().copied().collect();
        let zip = write_archive(Vec::new(), &contents, &mut chunks).unwrap();
        let (mut zip, mut text) = (zip::ZipArchive::new(io::Cursor::new(zip)).unwrap(), String::new());
        for index in 0..zip.len() {
            zip.by_index(index).unwrap().read_to_string(&mut text).unwrap();
        }
        for (name, group) in names {
            let is_excluded = excluded.values().any(|other| [&name, &group].contains(&other));
            assert_eq!(text.contains(&name), !is_excluded, "{name}");
        }
    }
}
