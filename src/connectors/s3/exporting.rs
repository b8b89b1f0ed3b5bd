//! Exports the contents of a data subject's objects.
//!
//! The current version of an object keeps its key as the file name, and older versions are numbered
//! from newest to oldest. Delete markers have no content, and the parts of incomplete uploads
//! cannot be read. Contents are streamed one chunk at a time.

use super::names::OwnObjects;
use domicile_buckets::http::StreamingResponse;
use domicile_buckets::{VersionEntry, Method, S3Request, ObjectStoreClient, ObjectVersion};
use domicile_erasure::export::ExportWriter;
use domicile_ledger::failure::TargetError;

pub struct Exported {
    /// Number of exported versions per template.
    pub versions: Vec<u64>,
    /// Total size of the exported versions.
    pub bytes: u64,
}

/// Exports every object version at the data subject's locations.
pub async fn export(
    store: &ObjectStoreClient,
    places: &[OwnObjects],
    names: usize,
    to: &mut dyn ExportWriter,
) -> Result<Exported, TargetError> {
    let mut exported = Exported {
        versions: vec![0; names],
        bytes: 0,
    };
    let mut names = Names::default();
    for (number, place) in places.iter().enumerate() {
        let before = places.get(..number).unwrap_or_default();
        let mut next = None;
        loop {
            let page = store.list_versions(&place.at, next.as_ref()).await?;
            for entry in &page.entries {
                let known = before.iter().any(|p| p.at.matches(&entry.version.object));
                if entry.is_delete_marker || known {
                    continue;
                }
                let name = names.of(entry);
                // The version may have been deleted since it was listed.
                let Some(mut content) = content(store, &entry.version).await? else {
                    continue;
                };
                to.start_file(&name).await?;
                while let Some(bytes) = content.next_chunk().await? {
                    exported.bytes += u64::try_from(bytes.len()).unwrap_or(0);
                    to.write_bytes(&bytes).await?;
                }
                if let Some(count) = exported.versions.get_mut(place.name) {
                    *count += 1;
                }
            }
            next = page.next;
            if next.is_none() {
                break;
            }
        }
    }
    Ok(exported)
}

/// Opens the content of a version. Returns `None` if the version no longer exists.
async fn content(store: &ObjectStoreClient, version: &ObjectVersion) -> Result<Option<StreamingResponse>, TargetError> {
    let id = version.id.as_deref();
    let query: Vec<(&str, &str)> = id.map(|id| ("versionId", id)).into_iter().collect();
    let question = S3Request {
        method: Method::Get,
        object: Some(&version.object),
        query: &query,
        body: None,
        operation: "read objects and their versions (s3:GetObject, s3:GetObjectVersion)",
    };
    match store.send_streaming(question).await {
        Err(fault) if fault.is_not_found() => Ok(None),
        content => Ok(Some(content?)),
    }
}

/// Assigns file names. Relies on the object store listing each object's versions consecutively,
/// newest first.
#[derive(Default)]
struct Names {
    object: String,
    older: u32,
}

impl Names {
    fn of(&mut self, entry: &VersionEntry) -> String {
        let object = &entry.version.object;
        if self.object != *object {
            *self = Self {
                object: object.clone(),
                older: 0,
            };
        }
        if entry.is_latest {
            return object.clone();
        }
        self.older += 1;
        // Keep the extension last, because it determines which application opens the file.
        let folder = object.rfind('/').map_or(0, |at| at + 1);
        let ending = object.rfind('.').filter(|dot| *dot > folder);
        let (stem, ending) = object.split_at(ending.unwrap_or(object.len()));
        format!("{stem} (older version {}){ending}", self.older)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_versions_are_seen_by_their_names() {
        let mut names = Names::default();
        let mut name = |object: &str, latest| {
            let version = ObjectVersion {
                object: object.into(),
                id: None,
            };
            names.of(&VersionEntry {
                version,
                is_latest: latest,
                is_delete_marker: false,
            })
        };
        assert_eq!(name("a/b.c/photo.png", true), "a/b.c/photo.png");
        for n in 1..3 {
            let older = format!("a/b.c/photo (older version {n}).png");
            assert_eq!(name("a/b.c/photo.png", false), older);
        }
        // A deleted object has no current version.
        assert_eq!(
            name("a/b.c/.notes", false),
            "a/b.c/.notes (older version 1)"
        );
        assert_eq!(name("x", false), "x (older version 1)");
    }
}
