//! Tests for the OpenSearch client's URL validation.

use super::*;

#[test]
fn a_url_is_one_of_a_server() {
    let limits = ConnectorLimits::default();
    let server = |url: &str| Server::new(url.to_owned(), None, &limits).err();
    for url in [
        "",
        "search:9200",
        "redis://search:9200",
        "https://search:9200/?a=b",
        "https://u:p@/",
        "https://u:p%@search:port",
    ] {
        let failure = server(url).unwrap();
        assert_eq!(failure.reason, FailureReason::Credentials, "{url}");
        assert!(!failure.detail.contains("search"), "{failure}");
    }
    assert_eq!(server("http://u:p%40@search:9200/below/\n"), None);
}
