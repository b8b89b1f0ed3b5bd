//! Lists and deletes object versions and incomplete multipart uploads.
//!
//! Only the versions and uploads that the caller passes in are ever deleted.

use std::collections::HashMap;
use std::fmt;

use rusty_s3::Method;

use crate::fault::Fault;
use crate::store::{Question, Store};
use crate::xml::{Element, escape};
use domicile_ledger::failure::{TargetError, FailureReason};

/// Maximum number of versions per delete request and per listing page.
pub const MANY: usize = 1000;
/// Page size for listing the versions of a single object. It is small because other data subjects'
/// objects follow in the listing.
const FEW: usize = 100;

/// Selects one object by its key, or all objects under a prefix.
#[derive(Clone, PartialEq, Eq)]
pub struct ObjectPath {
    /// The key or prefix.
    pub path: String,
    pub below: bool,
}

impl fmt::Debug for ObjectPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ObjectPath(..)")
    }
}

impl ObjectPath {
    /// Returns whether the key `object` is selected.
    #[must_use]
    pub fn has(&self, object: &str) -> bool {
        if self.below {
            object.starts_with(&self.path)
        } else {
            object == self.path
        }
    }
}

/// Identifies an object version or a delete marker.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Version {
    /// The object key.
    pub object: String,
    /// The version ID. `None` in an unversioned bucket, or to request a new delete marker.
    pub id: Option<String>,
}

/// An entry of a version listing.
#[derive(Clone)]
pub struct Entry {
    pub version: Version,
    /// Whether a read without a version ID returns this version.
    pub latest: bool,
    /// Whether this is a delete marker, which holds nothing but the key.
    pub marker: bool,
}

/// The position at which a listing continues.
#[derive(Clone, Default)]
pub struct Next {
    /// The key marker, or the continuation token of an unversioned listing.
    object: String,
    /// The version ID marker or upload ID marker.
    version: String,
}

/// One page of a version listing.
pub struct Page {
    /// The selected versions, grouped by object, latest first.
    pub entries: Vec<Entry>,
    /// `None` on the last page.
    pub next: Option<Next>,
}

/// An incomplete multipart upload. Its parts hold data, but do not appear in object listings.
#[derive(Clone)]
pub struct Upload {
    /// The key of the object being uploaded.
    pub object: String,
    id: String,
}

fn unreadable() -> Fault {
    TargetError::new(
        FailureReason::Protocol,
        "failed to parse the object listing returned by the object store",
    )
    .into()
}

impl Store {
    /// Lists one page of the versions of the selected objects.
    pub async fn versions(&self, at: &ObjectPath, from: Option<&Next>) -> Result<Page, Fault> {
        if !at.below
            && from.is_none()
            && let Some(there) = self.has_object(&at.path).await?
        {
            let entry = Entry {
                version: Version {
                    object: at.path.clone(),
                    id: None,
                },
                latest: true,
                marker: false,
            };
            return Ok(Page {
                entries: there.then_some(entry).into_iter().collect(),
                next: None,
            });
        }
        let most = if at.below { MANY } else { FEW }.to_string();
        let mut query = vec![
            ("versions", ""),
            ("max-keys", most.as_str()),
            ("prefix", at.path.as_str()),
        ];
        let (object, version) = if self.google {
            ("marker", "generation-marker")
        } else {
            query.push(("encoding-type", "url"));
            ("key-marker", "version-id-marker")
        };
        if let Some(next) = from {
            query.push((object, &next.object));
            if !next.version.is_empty() {
                query.push((version, &next.version));
            }
        }
        let doing = "list object versions (s3:ListBucketVersions)";
        let answer = match self.ask(Question::get(&query, doing)).await {
            Err(fault) if fault.is_unknown() => return self.objects(at, from, &most).await,
            answer => answer?,
        };
        let encoded = answer.text_of("EncodingType") == "url";
        let mut entries = Vec::new();
        let mut others = false;
        for child in &answer.children {
            let marker = child.name == "DeleteMarker";
            if !marker && child.name != "Version" {
                continue;
            }
            let object = child.name_of("Key", encoded).ok_or_else(unreadable)?;
            if !at.has(&object) {
                others = true;
                continue;
            }
            let id = child.text_of("VersionId");
            let id = (!id.is_empty()).then(|| id.to_owned());
            entries.push(Entry {
                version: Version { object, id },
                latest: child.text_of("IsLatest") != "false",
                marker,
            });
        }
        let next = Next {
            object: answer
                .name_of("NextKeyMarker", encoded)
                .ok_or_else(unreadable)?,
            version: answer.text_of("NextVersionIdMarker").to_owned(),
        };
        page(at, &answer, entries, others, next)
    }

    /// Lists one page of objects from an object store that does not support version listings.
    async fn objects(
        &self,
        at: &ObjectPath,
        from: Option<&Next>,
        most: &str,
    ) -> Result<Page, Fault> {
        self.hides_no_versions().await?;
        let mut query = vec![
            ("list-type", "2"),
            ("encoding-type", "url"),
            ("max-keys", most),
            ("prefix", at.path.as_str()),
        ];
        query.extend(from.map(|next| ("continuation-token", next.object.as_str())));
        let answer = self
            .ask(Question::get(&query, "list objects (s3:ListBucket)"))
            .await?;
        let encoded = answer.text_of("EncodingType") == "url";
        let mut entries = Vec::new();
        let mut others = false;
        for object in answer.all("Contents") {
            let object = object.name_of("Key", encoded).ok_or_else(unreadable)?;
            if !at.has(&object) {
                others = true;
                continue;
            }
            entries.push(Entry {
                version: Version { object, id: None },
                latest: true,
                marker: false,
            });
        }
        let next = Next {
            object: answer.text_of("NextContinuationToken").to_owned(),
            version: String::new(),
        };
        page(at, &answer, entries, others, next)
    }

    /// Fails if the bucket is versioned. Versions that cannot be listed would keep a data subject's
    /// data after an erasure.
    async fn hides_no_versions(&self) -> Result<(), Fault> {
        let question = Question::get(
            &[("versioning", "")],
            "read the versioning configuration (s3:GetBucketVersioning)",
        );
        match self.ask(question).await {
            Ok(answer) if !answer.text_of("Status").is_empty() => {
                let words = "the bucket is versioned, but the object store does not support listing object versions; erase the data \
                     subject's objects manually";
                Err(TargetError::new(FailureReason::Refused, words).into())
            }
            Err(fault) if !fault.is_unknown() => Err(fault),
            _ => Ok(()),
        }
    }

    /// Deletes versions, and returns the S3 error code of each version that was not deleted. In a
    /// versioned bucket, an entry without a version ID adds a delete marker.
    pub async fn delete(&self, versions: &[&Version]) -> Result<HashMap<Version, String>, Fault> {
        let mut kept = HashMap::new();
        for some in versions.chunks(MANY) {
            let mut list = String::from(
                "<Delete xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Quiet>true</Quiet>",
            );
            let mut listed = 0;
            for version in some {
                let Some(object) = escape(&version.object) else {
                    self.delete_one(version, &mut kept).await?;
                    continue;
                };
                listed += 1;
                list.extend(["<Object><Key>", &object, "</Key>"]);
                if let Some(id) = version.id.as_deref().and_then(escape) {
                    list.extend(["<VersionId>", &id, "</VersionId>"]);
                }
                list.push_str("</Object>");
            }
            list.push_str("</Delete>");
            if listed == 0 {
                continue;
            }
            let answer = self
                .ask(Question {
                    method: Method::Post,
                    object: None,
                    query: &[("delete", "")],
                    body: Some(&list),
                    doing: "delete objects and their versions (s3:DeleteObject, s3:DeleteObjectVersion)",
                })
                .await
                .map_err(perhaps)?;
            for error in answer.all("Error") {
                take_error(error, some, &mut kept)?;
            }
        }
        Ok(kept)
    }

    /// Deletes a version whose key cannot be represented in XML, by putting the key in the URL.
    async fn delete_one(
        &self,
        version: &Version,
        kept: &mut HashMap<Version, String>,
    ) -> Result<(), Fault> {
        let id = version.id.as_deref();
        let query: Vec<(&str, &str)> = id.map(|id| ("versionId", id)).into_iter().collect();
        let deleted = self
            .ask(Question {
                method: Method::Delete,
                object: Some(&version.object),
                query: &query,
                body: None,
                doing: "delete objects and their versions (s3:DeleteObject, s3:DeleteObjectVersion)",
            })
            .await;
        match deleted {
            Err(fault) if fault.failure.reason == FailureReason::Refused => {
                kept.insert(version.clone(), fault.code);
            }
            deleted => drop(deleted.map_err(perhaps)?),
        }
        Ok(())
    }

    /// Lists one page of all incomplete multipart uploads in the bucket. No prefix is used: there
    /// are few uploads, and some object stores match only complete keys.
    pub async fn uploads(&self, from: Option<&Next>) -> Result<(Vec<Upload>, Option<Next>), Fault> {
        let mut query = vec![("uploads", ""), ("encoding-type", "url")];
        if let Some(next) = from {
            query.push(("key-marker", &next.object));
            query.push(("upload-id-marker", &next.version));
        }
        let doing = "list incomplete multipart uploads (s3:ListBucketMultipartUploads)";
        let answer = match self.ask(Question::get(&query, doing)).await {
            Err(fault) if fault.is_unknown() => return Ok((Vec::new(), None)),
            answer => answer?,
        };
        let encoded = answer.text_of("EncodingType") == "url";
        let uploads = answer.all("Upload").map(|upload| {
            Some(Upload {
                object: upload.name_of("Key", encoded)?,
                id: upload.text_of("UploadId").to_owned(),
            })
        });
        let uploads: Option<Vec<Upload>> = uploads.collect();
        let next = Next {
            object: answer
                .name_of("NextKeyMarker", encoded)
                .ok_or_else(unreadable)?,
            version: answer.text_of("NextUploadIdMarker").to_owned(),
        };
        let more = answer.text_of("IsTruncated") == "true" && !next.object.is_empty();
        Ok((uploads.ok_or_else(unreadable)?, more.then_some(next)))
    }

    /// Aborts a multipart upload and removes its parts.
    pub async fn abort(&self, upload: &Upload) -> Result<(), Fault> {
        let doing = "abort incomplete multipart uploads (s3:AbortMultipartUpload)";
        let aborted = self.ask_upload(upload, Method::Delete, doing).await;
        aborted.map(drop).map_err(perhaps)
    }

    /// Returns whether an upload exists. Some object stores list uploads of other buckets, or
    /// uploads that no longer exist.
    pub async fn has_upload(&self, upload: &Upload) -> Result<bool, Fault> {
        let doing = "list the parts of incomplete multipart uploads (s3:ListMultipartUploadParts)";
        match self.ask_upload(upload, Method::Get, doing).await {
            Err(fault) if fault.is_gone() => Ok(false),
            answer => answer.map(|_| true),
        }
    }

    async fn ask_upload(
        &self,
        upload: &Upload,
        method: Method,
        doing: &str,
    ) -> Result<Element, Fault> {
        let question = Question {
            method,
            object: Some(&upload.object),
            query: &[("uploadId", &upload.id)],
            body: None,
            doing,
        };
        self.ask(question).await
    }
}

/// Builds a page. Fails if the listing is truncated but has no continuation marker.
fn page(
    at: &ObjectPath,
    answer: &Element,
    entries: Vec<Entry>,
    others: bool,
    next: Next,
) -> Result<Page, Fault> {
    // Once another key appears, all versions of a single object have been listed.
    let over = !at.below && others;
    let more = answer.text_of("IsTruncated") == "true" && !over;
    if more && next.object.is_empty() {
        return Err(unreadable());
    }
    let next = more.then_some(next);
    Ok(Page { entries, next })
}

/// Records one error of a batch delete. Fails if the error matches no version, because it could
/// then apply to any of them.
fn take_error(
    error: &Element,
    of: &[&Version],
    kept: &mut HashMap<Version, String>,
) -> Result<(), Fault> {
    let (object, id) = (error.text_of("Key"), error.text_of("VersionId"));
    let mut named = false;
    for version in of {
        if version.object == object && (id.is_empty() || version.id.as_deref() == Some(id)) {
            named = true;
            kept.insert((*version).clone(), error.text_of("Code").to_owned());
        }
    }
    if named {
        return Ok(());
    }
    let words = "the object store failed to delete some objects and did not report which ones";
    Err(TargetError::new(FailureReason::Protocol, words).mark_maybe_applied().into())
}

/// Marks the operation as possibly applied despite the error.
fn perhaps(fault: Fault) -> Fault {
    let failure = fault.failure.mark_maybe_applied();
    Fault { failure, ..fault }
}
