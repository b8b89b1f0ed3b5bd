//! Builds the volumes with which the pods of a `RightsWorkflow` write and send letters to data
//! subjects. Each is a volume name, a volume source and a mount path.

use serde_json::{Value, json};

use domicile_api::RightsWorkflowSpec;
use domicile_api::names::rights::paths;

type Volume = (&'static str, Value, &'static str);

/// Returns the volume with the custom letter templates, if there are any. It is optional, so that
/// the pod starts and reports a missing ConfigMap.
pub(super) fn letters_volume(spec: &RightsWorkflowSpec) -> Option<Volume> {
    let name = &spec
        .desk
        .as_ref()?
        .letters_from
        .as_ref()?
        .config_map_ref
        .name;
    let source = json!({ "configMap": { "name": name, "optional": true } });
    Some(("letters", source, paths::LETTERS))
}

/// Returns the relay's credentials and the templates if the workers of `region` send mail. They are
/// optional, so that a missing Secret does not stop erasures.
pub(super) fn worker_volumes(spec: &RightsWorkflowSpec, region: &str) -> Vec<Volume> {
    let Some(mail) = spec.mail.as_ref().filter(|mail| mail.region == region) else {
        return Vec::new();
    };
    let sources = mail.credentials().into_iter().map(|(file, key)| {
        json!({ "secret": { "name": key.name, "items": [{ "key": key.key, "path": file }], "optional": true } })
    });
    let source =
        json!({ "projected": { "defaultMode": 0o440, "sources": Vec::from_iter(sources) } });
    let mut volumes = vec![("mail", source, paths::MAIL)];
    volumes.extend(letters_volume(spec));
    volumes
}
