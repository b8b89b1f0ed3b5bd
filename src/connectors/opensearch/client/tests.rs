//! Tests for the OpenSearch client's URL validation.

use super::*;

#[test]
fn rejects_invalid_url_without_echoing_it() {
    let limits = ConnectorLimits::default();
    let url_failure = |url: &str| OpenSearchClient::new(url.to_owned(), None, &limits).err();
    for url in [
        "",
        "search:9200",
        "redis://search:9200",
        "https://search:9200/?a=b",
        "https://u:p@/",
        "https://u:p%@search:port",
    ] {
        let failure = url_failure(url).unwrap();
        assert_eq!(failure.reason, FailureReason::Credentials, "{url}");
        assert!(!failure.detail.contains("search"), "{failure}");
    }
    assert_eq!(url_failure("http://u:p%40@search:9200/below/\n"), None);
}
