//! Parses the manifests that users pass to commands.

/// Parses a YAML stream, which may hold all manifests of a cluster.
pub(super) fn parse_manifests(text: &str) -> anyhow::Result<Vec<serde_json::Value>> {
    // Concatenated files can each start with a byte order mark.
    let text = text.replace('\u{feff}', "");
    // Only the limits that grow with the stream are lifted. Those on depth and aliases remain.
    let options = serde_yaml::options! {
        budget: serde_yaml::budget! {
            max_documents: usize::MAX,
            max_events: usize::MAX,
            max_nodes: usize::MAX,
            max_total_scalar_bytes: text.len().saturating_add(64 << 20),
        },
    };
    // The lines around a syntax error may belong to a Secret.
    serde_yaml::from_multiple_with_options(&text, options).map_err(|error| {
        let error = error.without_snippet();
        anyhow::anyhow!(
            "invalid YAML: {}",
            error.render_with_formatter(&serde_yaml::UserMessageFormatter)
        )
    })
}
