//! Lets the operators replicate and destroy a daily request key, and then searches for it in the
//! WAL, the backups and the Secrets of all clusters.
//!
//! Keys travel in the coordination document, which PostgreSQL compresses and splits in the WAL. A
//! trigger therefore records every version of the document, as decoding the WAL would yield them.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use domicile_testbed::object_store::Bucket;
use domicile_testbed::run::run;
use domicile_testbed::topology::REGIONS;
use k8s_openapi::api::core::v1::Secret;
use kube::Api;
use kube::api::{ListParams, Patch, PatchParams};
use rand::distr::{Alphanumeric, SampleString as _};
use serde_json::json;

use super::STORE;
use super::archive::list_keys;
use super::fixture::{Fixture, phase, poll};
use crate::rights::workflow::workflows;

/// A key of a past day that no request uses, so it expires as soon as the workflow is reconciled.
const KEY_NAME: &str = "epoch-2020-01-01";
const COORDINATION_DATABASE: &str = "domicile-coordination";
const RECORD_VERSIONS_SQL: &str = "CREATE TABLE public.version (document text); \
    CREATE FUNCTION public.record_version() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER \
    AS 'BEGIN INSERT INTO public.version VALUES (NEW.document); RETURN NULL; END'; \
    CREATE TRIGGER record_version AFTER UPDATE ON public.state FOR EACH ROW EXECUTE FUNCTION public.record_version()";

/// The files that the scripts below leave in the directory `plain`, one for each searched source.
const SOURCES: [&str; 5] = ["base-backups", "documents", "secrets", "transfers", "wal"];
const EXTRACT_IDENTITIES_SCRIPT: &str =
    "grep -aoE 'AGE-SECRET-KEY-[A-Z0-9-]+' plain/secrets | sort -u >identities";
/// Decrypts the bucket, and tries every private key on every age file (Base64) in the documents.
/// Prints the number of these files.
const DECRYPT_SCRIPT: &str = r#"
    unpack() { age --decrypt --identity identities | zstd --decompress --quiet; }
    for object in bucket/*/*/*/wal/*/*; do unpack <"$object"; done >plain/wal
    for marker in bucket/*/*/*/base/*/done.json; do cat "${marker%/*}"/*.age | unpack; done >plain/base-backups
    grep -aoE 'YWdlLWVuY3J5cHRpb24[A-Za-z0-9+/=]*' plain/documents | sort -u >transfers
    while read -r transfer; do
        base64 --decode <<<"$transfer" | age --decrypt --identity identities 2>/dev/null || true
    done <transfers >plain/transfers
    wc -l <transfers
"#;

/// Returns the sources from which a destroyed key can be recovered. Fails unless the same search
/// finds a control key, which is deliberately leaked into each source.
pub async fn find_destroyed_key(fixture: &Fixture) -> Result<BTreeSet<String>> {
    let bucket = fixture
        .bucket
        .as_ref()
        .context("the store has no backups")?;
    let temp_dir = tempfile::tempdir()?;
    let dir = temp_dir.path();
    std::fs::create_dir(dir.join("plain"))?;
    let [key, control] = [(); 2].map(|()| Alphanumeric.sample_string(&mut rand::rng(), 32));

    phase("replicating a key of a past day");
    set_paused(fixture, true).await?;
    coordination_sql(fixture, RECORD_VERSIONS_SQL).await?;
    leak_control(fixture, dir, &control).await?;
    let patch = Patch::Merge(json!({ "stringData": { KEY_NAME: key } }));
    let secrets = fixture.scopes[0].api::<Secret>();
    secrets
        .patch(&keys_secret(), &PatchParams::default(), &patch)
        .await?;
    wait_for_key(fixture, Some(&key)).await?;
    phase("taking a base backup while the key exists");
    take_base_backup(fixture, bucket).await?;
    phase("waiting for the key's destruction");
    set_paused(fixture, false).await?;
    wait_for_key(fixture, None).await?;

    phase("searching the WAL, the backups and the Secrets for the key");
    coordination_sql(fixture, "DROP FUNCTION public.record_version CASCADE").await?;
    let documents = coordination_sql(fixture, "TABLE public.version").await?;
    std::fs::write(dir.join("plain/documents"), documents)?;
    save_secrets(fixture, dir).await?;
    download_bucket(fixture, bucket, dir).await?;
    let transfers: usize = run_script(dir, DECRYPT_SCRIPT).await?.trim().parse()?;
    // One transfer to each of the other clusters, and the control.
    ensure!(
        transfers >= REGIONS.len(),
        "the search recognized only {transfers} key transfers"
    );
    let found = search(dir, &control).await?;
    ensure!(
        SOURCES
            .iter()
            .all(|source| found.contains(&format!("plain/{source}"))),
        "the search found the control key only in {found:?}"
    );
    search(dir, &key).await
}

fn keys_secret() -> String {
    format!("{STORE}-rights-keys")
}

async fn coordination_sql(fixture: &Fixture, sql: &str) -> Result<String> {
    fixture
        .sql(fixture.primary(0).await?, COORDINATION_DATABASE, sql)
        .await
}

async fn run_script(dir: &Path, script: &str) -> Result<String> {
    let dir = dir.display().to_string();
    run(&[
        "env", "--chdir", &dir, "LC_ALL=C", "bash", "-eo", "pipefail", "-c", script,
    ])
    .await
}

/// The keys of a paused workflow are replicated, but do not expire.
async fn set_paused(fixture: &Fixture, is_paused: bool) -> Result<()> {
    let annotations = json!({ "domicile.dev/pause": is_paused.then_some("true") });
    let patch = Patch::Merge(json!({ "metadata": { "annotations": annotations } }));
    for scope in &fixture.scopes {
        workflows(scope)
            .patch(STORE, &PatchParams::default(), &patch)
            .await?;
    }
    Ok(())
}

/// Writes `control` to a Secret and to the database, both as it is and encrypted to a current key.
async fn leak_control(fixture: &Fixture, dir: &Path, control: &str) -> Result<()> {
    let scope = fixture.scopes.last().context("no cluster")?;
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": { "name": "control", "namespace": scope.namespace },
        "stringData": { "key": control },
    });
    scope.apply(&secret).await?;
    save_secrets(fixture, dir).await?;
    let encrypt = format!(
        "printf {control} | base64 | age --encrypt --identity <(head -n 1 identities) | base64 --wrap 0"
    );
    let transfer = run_script(dir, &encrypt).await?;
    let insert = format!("INSERT INTO public.version VALUES ('{control}'), ('{transfer}')");
    coordination_sql(fixture, &insert).await?;
    // Otherwise a base backup from a standby might have the row only in its WAL.
    coordination_sql(fixture, "CHECKPOINT").await.map(drop)
}

async fn wait_for_key(fixture: &Fixture, expected: Option<&str>) -> Result<()> {
    let event = if expected.is_some() {
        "arrival"
    } else {
        "deletion"
    };
    for (scope, region) in fixture.scopes.iter().zip(REGIONS) {
        poll(
            &format!("the {event} of {KEY_NAME} in {region}"),
            || async {
                let keys = scope
                    .api::<Secret>()
                    .get(&keys_secret())
                    .await?
                    .data
                    .unwrap_or_default();
                let value = keys.get(KEY_NAME).map(|value| value.0.as_slice());
                ensure!(
                    value == expected.map(str::as_bytes),
                    "the Secret has {:?}",
                    keys.keys()
                );
                Ok(())
            },
        )
        .await?;
    }
    Ok(())
}

async fn take_base_backup(fixture: &Fixture, bucket: &Bucket) -> Result<()> {
    let earlier = list_keys(bucket).await?;
    let request = json!({ "metadata": { "annotations": { "domicile.dev/backup": "now" } } });
    fixture.scopes[0].patch(STORE, request).await?;
    poll("a base backup", || async {
        let is_new_backup = |key: &String| key.ends_with("/done.json") && !earlier.contains(key);
        ensure!(
            list_keys(bucket).await?.iter().any(is_new_backup),
            "none has completed"
        );
        Ok(())
    })
    .await
}

/// Saves the values and annotations of the Secrets in all namespaces and clusters, and the private
/// age keys among them.
async fn save_secrets(fixture: &Fixture, dir: &Path) -> Result<()> {
    let mut values = Vec::new();
    for scope in &fixture.scopes {
        let secrets = Api::<Secret>::all(scope.harness().client());
        for secret in secrets.list(&ListParams::default()).await? {
            values.push(serde_json::to_vec(&secret.metadata.annotations)?);
            values.extend(secret.data.into_iter().flatten().map(|(_, value)| value.0));
        }
    }
    std::fs::write(dir.join("plain/secrets"), values.join(&b'\n'))?;
    run_script(dir, EXTRACT_IDENTITIES_SCRIPT).await.map(drop)
}

/// Downloads the bucket once it has all WAL that was written so far.
async fn download_bucket(fixture: &Fixture, bucket: &Bucket, dir: &Path) -> Result<()> {
    let segment = coordination_sql(fixture, "SELECT pg_walfile_name(pg_switch_wal() - 1)").await?;
    let object = format!("/{segment}.zst.age");
    // A download also fails if a partial segment was superseded after the listing.
    poll("a complete copy of the bucket", || async {
        let keys = list_keys(bucket).await?;
        ensure!(
            keys.iter().any(|key| key.ends_with(&object)),
            "segment {segment} is not archived"
        );
        for key in keys {
            bucket.download(&key, &dir.join("bucket")).await?;
        }
        Ok(())
    })
    .await
}

/// Returns the files that contain `key`, whether raw, hexadecimal or in Base64.
async fn search(dir: &Path, key: &str) -> Result<BTreeSet<String>> {
    std::fs::write(dir.join("patterns"), search_patterns(key).join("\n"))?;
    let grep = "grep --recursive --files-with-matches --fixed-strings --file patterns plain bucket || [ $? = 1 ]";
    Ok(run_script(dir, grep)
        .await?
        .lines()
        .map(str::to_owned)
        .collect())
}

/// Each half of the key has its own patterns, because a page boundary can split a key. The Base64
/// encoding depends on the offset modulo 3.
fn search_patterns(key: &str) -> Vec<String> {
    let mut patterns = Vec::new();
    for half in [&key[..16], &key[16..]] {
        patterns.extend([half.to_owned(), hex::encode(half), hex::encode_upper(half)]);
        patterns.extend((0..3).map(|offset| BASE64_STANDARD.encode(&half[offset..offset + 12])));
    }
    patterns
}
