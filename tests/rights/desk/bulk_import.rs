//! Tests the desk's bulk import: uploading a spreadsheet, resolving its ambiguities, submitting it,
//! and downloading the results.

use axum::body::Body;
use axum::http::Request;
use domicile::requests::model::{Channel, RequestState};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use regex::Regex;

use super::fixture::{CANARY, DeskFixture, PageResponse, team_lead};
use crate::log::captured_logs;
use crate::with_timeout;

pub(super) const IMPORT_PATH: &str = "/file/table";
const BOUNDARY: &str = "between-the-parts";

fn multipart_part(name: &str, file: bool, value: &[u8]) -> Vec<u8> {
    let file = if file {
        "; filename=\"people.csv\"\r\ncontent-type: text/csv"
    } else {
        ""
    };
    let head =
        format!("--{BOUNDARY}\r\ncontent-disposition: form-data; name=\"{name}\"{file}\r\n\r\n");
    [head.as_bytes(), value, b"\r\n"].concat()
}

async fn post_multipart(fixture: &DeskFixture, path: &str, parts: Vec<Vec<u8>>) -> PageResponse {
    let end = format!("--{BOUNDARY}--\r\n").into_bytes();
    let request = Request::post(path)
        .header(
            "content-type",
            format!("multipart/form-data; boundary={BOUNDARY}"),
        )
        .body(Body::from([parts.concat(), end].concat()));
    fixture.send(request.unwrap()).await
}

pub(super) async fn upload(fixture: &DeskFixture, csv: &str) -> PageResponse {
    post_multipart(
        fixture,
        IMPORT_PATH,
        vec![multipart_part("file", true, csv.as_bytes())],
    )
    .await
}

/// Submits the page's form as a browser would. Each override sets the first field whose name starts
/// with the given prefix.
pub(super) async fn submit_multipart_form(
    fixture: &DeskFixture,
    page: &PageResponse,
    path: &str,
    overrides: &[(&str, &str)],
) -> PageResponse {
    let (_, form) = page
        .text
        .split_once(&format!("action=\"{path}\">"))
        .unwrap_or_else(|| panic!("{path} isn't offered: {}", page.text));
    let (form, _) = form.split_once("</form>").unwrap();
    let input =
        Regex::new(r#"<input type="(hidden|checkbox)" name="([^"]+)" value="([^"]*)"( checked)?>"#)
            .unwrap();
    let inputs = input
        .captures_iter(form)
        .map(|c| (c[2].to_owned(), c[3].to_owned()));
    let select = Regex::new(r#"(?s)<select [^>]*name="([^"]+)"[^>]*>(.*?)</select>"#).unwrap();
    let selected_option = Regex::new(r#"<option value="([^"]*)" selected>"#).unwrap();
    let selects = select.captures_iter(form).map(|c| {
        let value = selected_option
            .captures(&c[2])
            .map_or_else(String::new, |c| c[1].to_owned());
        (c[1].to_owned(), value)
    });
    let mut fields: Vec<(String, String)> = inputs.chain(selects).collect();
    for (prefix, value) in overrides {
        let field = Regex::new(&format!(r#"name="({}[^"]*)""#, regex::escape(prefix))).unwrap();
        let name = field
            .captures(form)
            .unwrap_or_else(|| panic!("no {prefix} in {form}"))[1]
            .to_owned();
        fields.retain(|(n, _)| *n != name);
        fields.push((name, (*value).to_owned()));
    }
    let unescape = |value: &str| {
        value
            .replace("&#39;", "'")
            .replace("&quot;", "\"")
            .replace("&amp;", "&")
    };
    let parts = fields
        .iter()
        .map(|(name, value)| multipart_part(name, false, unescape(value).as_bytes()));
    post_multipart(fixture, path, parts.collect()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn imports_spreadsheet_as_previewed_without_duplicates() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        assert_eq!(fixture.get(IMPORT_PATH).await.status, 200);
        let csv = format!("E-Mail;Art\n{CANARY}@mail.example;Weg damit\nnobody;Auskunft\n{CANARY}@mail.example;Weg damit\n");
        let questions = upload(&fixture, &csv).await;
        assert_eq!(questions.status, 200, "{questions:?}");
        for expected in ["no column is recognized as the date received", "Weg damit", "B (Art)"] {
            assert!(questions.text.contains(expected), "{expected}: {}", questions.text);
        }
        assert!(!questions.text.contains("value=\"file\""), "nothing can be submitted yet: {}", questions.text);

        let today = Timestamp::now().to_zoned(TimeZone::UTC).date().to_string();
        let answers = [("say.received", &*today), ("say.kind", "Weg damit=deletion"), ("do", "look")];
        let preview = submit_multipart_form(&fixture, &questions, IMPORT_PATH, &answers).await;
        for expected in ["Submit 1 request<", "Deletion: 1", "Row 3, column A (E-Mail): the value is not a valid email address", "&quot;Weg damit&quot; means Deletion"] {
            assert!(preview.text.contains(expected), "{expected}: {}", preview.text);
        }
        // Recognized terms are listed too, so that a misread term cannot cause an erasure
        // unnoticed.
        let (_, recognized_terms) = questions.text.split_once("id=\"known\"").unwrap();
        assert!(recognized_terms.contains(">Auskunft</label>"), "{recognized_terms}");
        // Settings that have not been previewed cannot be submitted.
        let changed = submit_multipart_form(&fixture, &preview, IMPORT_PATH, &[("column.1", "B="), ("do", "file")]).await;
        assert!(changed.text.contains("Update preview"), "{}", changed.text);
        assert!(fixture.ledger.counts().await.empty);

        let submitted = submit_multipart_form(&fixture, &preview, IMPORT_PATH, &[("do", "file")]).await;
        assert!(submitted.text.contains("1 submitted, 1 not submitted"), "{}", submitted.text);
        let link = Regex::new("href=\"/requests/([-0-9a-f]{36})\"").unwrap();
        let id = link.captures(&submitted.text).unwrap()[1].to_owned();
        let view = fixture.ledger.get_request(id.parse().unwrap()).await;
        assert_eq!((view.channel, view.state), (Channel::Operator, RequestState::AwaitingApproval));
        assert!(submitted.text.contains(">1 of these requests<"), "{}", submitted.text);
        let results = submit_multipart_form(&fixture, &submitted, "/file/table/results", &[]).await;
        assert!(results.headers["content-disposition"].to_str().unwrap().starts_with("attachment"));
        assert!(results.text.contains(&format!("{CANARY}@mail.example;Weg damit;{id};filed;")), "{}", results.text);
        assert!(results.text.contains(&format!(";{id};same as row 2;")), "{}", results.text);

        // Importing the same file again creates no duplicates, even for another user.
        fixture.set_user(team_lead("ben"));
        let questions = upload(&fixture, &csv).await;
        let preview = submit_multipart_form(&fixture, &questions, IMPORT_PATH, &answers).await;
        let reimported = submit_multipart_form(&fixture, &preview, IMPORT_PATH, &[("verified", "yes"), ("do", "file")]).await;
        assert!(reimported.text.contains("0 submitted, 1 already submitted"), "{}", reimported.text);
        assert_eq!(fixture.ledger.state(id.parse().unwrap()).await, RequestState::Open);
        // The state in a preview's form is valid only for the user who loaded it.
        fixture.set_user(team_lead("ada"));
        let other_users_form = submit_multipart_form(&fixture, &preview, IMPORT_PATH, &[("do", "file")]).await;
        assert_eq!(other_users_form.status, 422, "{other_users_form:?}");

        for page in [submitted, reimported] {
            assert!(!page.text.contains(CANARY), "{}", page.text);
        }
        assert!(!captured_logs().contains(CANARY));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn submits_nothing_until_an_unknown_label_is_answered() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let today = Timestamp::now().strftime("%F");
        let csv = format!("Email,Request,Received\na@mail.example,Delete,{today}\nb@mail.example,Cancel deletion,{today}\n");
        let questions = upload(&fixture, &csv).await;
        submit_multipart_form(&fixture, &questions, IMPORT_PATH, &[("do", "file")]).await;
        assert!(fixture.ledger.counts().await.empty);

        let answers = [("say.kind", "Cancel deletion=skip"), ("do", "look")];
        let preview = submit_multipart_form(&fixture, &questions, IMPORT_PATH, &answers).await;
        let results = submit_multipart_form(&fixture, &preview, IMPORT_PATH, &[("do", "file")]).await;
        assert!(results.text.contains(">1 submitted<") && results.text.contains("left out by request type"), "{}", results.text);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletes_no_row_until_flag_columns_are_answered() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let today = Timestamp::now().strftime("%F");
        // The last column has no heading.
        let csv = format!("Email,Received,Delete?,\nkept@mail.example,{today},no,x\nerased@mail.example,{today},yes,x\n");
        let mut page = upload(&fixture, &csv).await;
        for answers in [
            &[("say.kind", "deletion")][..],
            &[("say.column.0", "C=status"), ("say.column.1", "D=")],
            &[("say.rows.0", "C:no=skip"), ("say.rows.1", "C:yes=submit")],
        ] {
            submit_multipart_form(&fixture, &page, IMPORT_PATH, &[("do", "file")]).await;
            assert!(fixture.ledger.counts().await.empty);
            page = submit_multipart_form(&fixture, &page, IMPORT_PATH, &[answers, &[("do", "look")]].concat()).await;
        }
        assert!(page.text.contains("erased@") && !page.text.contains("kept@"), "{}", page.text);
        let results = submit_multipart_form(&fixture, &page, IMPORT_PATH, &[("do", "file")]).await;
        assert!(results.text.contains(">1 submitted<") && results.text.contains("left out by status"), "{}", results.text);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletes_no_row_until_its_note_is_shown_and_decided() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let today = Timestamp::now().strftime("%F");
        let csv = format!("Email,Request,Received,Notes\nkept@mail.example,Delete,{today},ID check failed\nerased@mail.example,Delete,{today},\n");
        let questions = upload(&fixture, &csv).await;
        assert!(questions.text.contains("ID check failed"), "{}", questions.text);
        submit_multipart_form(&fixture, &questions, IMPORT_PATH, &[("do", "file")]).await;
        assert!(fixture.ledger.counts().await.empty);

        let answers = [("say.rows", "D:*=skip"), ("do", "look")];
        let preview = submit_multipart_form(&fixture, &questions, IMPORT_PATH, &answers).await;
        let results = submit_multipart_form(&fixture, &preview, IMPORT_PATH, &[("do", "file")]).await;
        assert!(results.text.contains(">1 submitted<") && results.text.contains("left out by note"), "{}", results.text);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn imports_tracker_by_status_with_previewed_values() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let day = Timestamp::now().to_zoned(TimeZone::UTC).date().yesterday().unwrap();
        let csv = format!(
            "Email,Request,Date Created,Status,Message\n\
             Ada <{CANARY}@mail.example>,Access; Correction,{day},Open,Lind not Lund\nbob@mail.example,Delete,{day},Rejected,\n"
        );
        let questions = upload(&fixture, &csv).await;
        assert!(!questions.text.contains("name=\"do\" value=\"file\""), "{}", questions.text);
        assert!(questions.text.contains("name=\"say.received.1\""), "{}", questions.text);
        let answers = [
            ("say.column", "C=received"),
            ("say.rows.2", "D:Open=submit"),
            ("say.rows.3", "D:Rejected=skip"),
            ("do", "look"),
        ];
        let preview = submit_multipart_form(&fixture, &questions, IMPORT_PATH, &answers).await;
        let sample = format!("Row 2: correction, email &quot;{CANARY}@mail.example&quot;, received {day}, message &quot;Lind not Lund&quot;");
        assert!(preview.text.contains(&sample) && !preview.text.contains("bob@"), "{}", preview.text);

        let results = submit_multipart_form(&fixture, &preview, IMPORT_PATH, &[("do", "file")]).await;
        assert!(results.text.contains(">2 submitted<") && results.text.contains("left out by status"), "{}", results.text);
        let link = Regex::new("href=\"(/requests/[-0-9a-f]{36})\"").unwrap();
        let path = &link.captures_iter(&results.text).nth(1).unwrap()[1];
        let subject = fixture.submit_form(&fixture.get(path).await, path, "").await;
        assert!(subject.text.contains("Correction request") && subject.text.contains("Lind not Lund"), "{}", subject.text);
        assert!(!captured_logs().contains(CANARY));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_unsupported_and_oversized_uploads() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let pdf_response = upload(&fixture, "%PDF-1.7").await;
        assert_eq!(pdf_response.status, 422);
        assert!(
            pdf_response.text.contains("the file is a PDF"),
            "{}",
            pdf_response.text
        );
        let no_file_response = post_multipart(
            &fixture,
            IMPORT_PATH,
            vec![multipart_part("do", false, b"look")],
        )
        .await;
        assert!(
            no_file_response.text.contains("Choose a file first"),
            "{}",
            no_file_response.text
        );
        // The body never ends, so the desk must reject the upload without reading it.
        let endless = futures::stream::pending::<Result<Vec<u8>, std::io::Error>>();
        let request = Request::post(IMPORT_PATH)
            .header(
                "content-type",
                format!("multipart/form-data; boundary={BOUNDARY}"),
            )
            .header("content-length", 200 << 20)
            .body(Body::from_stream(endless));
        let refused = fixture.send(request.unwrap()).await;
        assert_eq!(refused.status, 413);
        assert!(refused.text.contains("64 MiB"), "{}", refused.text);
    })
    .await;
}
