//! Tests the desk's bulk import: uploading a spreadsheet, resolving its ambiguities, submitting it,
//! and downloading the results.

use axum::body::Body;
use axum::http::Request;
use domicile::ledger::model::{Channel, RequestState};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use regex::Regex;

use super::bed::{Bed, CANARY, Page, lead};
use crate::bounded;
use crate::log::logged;

const ADDRESS: &str = "/file/table";
const BOUNDARY: &str = "between-the-parts";

fn part(name: &str, file: bool, value: &[u8]) -> Vec<u8> {
    let file = if file {
        "; filename=\"people.csv\"\r\ncontent-type: text/csv"
    } else {
        ""
    };
    let head =
        format!("--{BOUNDARY}\r\ncontent-disposition: form-data; name=\"{name}\"{file}\r\n\r\n");
    [head.as_bytes(), value, b"\r\n"].concat()
}

async fn send(bed: &Bed, address: &str, parts: Vec<Vec<u8>>) -> Page {
    let end = format!("--{BOUNDARY}--\r\n").into_bytes();
    let request = Request::post(address)
        .header(
            "content-type",
            format!("multipart/form-data; boundary={BOUNDARY}"),
        )
        .body(Body::from([parts.concat(), end].concat()));
    bed.answer(request.unwrap()).await
}

async fn upload(bed: &Bed, table: &str) -> Page {
    send(bed, ADDRESS, vec![part("file", true, table.as_bytes())]).await
}

/// Submits the page's form as a browser would. Each override sets the first field whose name starts
/// with the given prefix.
async fn press(bed: &Bed, page: &Page, address: &str, filled_in: &[(&str, &str)]) -> Page {
    let (_, form) = page
        .text
        .split_once(&format!("action=\"{address}\">"))
        .unwrap_or_else(|| panic!("{address} isn't offered: {}", page.text));
    let (form, _) = form.split_once("</form>").unwrap();
    let input =
        Regex::new(r#"<input type="(hidden|checkbox)" name="([^"]+)" value="([^"]*)"( checked)?>"#)
            .unwrap();
    let inputs = input
        .captures_iter(form)
        .map(|c| (c[2].to_owned(), c[3].to_owned()));
    let select = Regex::new(r#"(?s)<select [^>]*name="([^"]+)"[^>]*>(.*?)</select>"#).unwrap();
    let chosen = Regex::new(r#"<option value="([^"]*)" selected>"#).unwrap();
    let selects = select.captures_iter(form).map(|c| {
        let value = chosen
            .captures(&c[2])
            .map_or_else(String::new, |c| c[1].to_owned());
        (c[1].to_owned(), value)
    });
    let mut all: Vec<(String, String)> = inputs.chain(selects).collect();
    for (begin, value) in filled_in {
        let field = Regex::new(&format!(r#"name="({}[^"]*)""#, regex::escape(begin))).unwrap();
        let name = field
            .captures(form)
            .unwrap_or_else(|| panic!("no {begin} in {form}"))[1]
            .to_owned();
        all.retain(|(n, _)| *n != name);
        all.push((name, (*value).to_owned()));
    }
    let text = |value: &str| {
        value
            .replace("&#39;", "'")
            .replace("&quot;", "\"")
            .replace("&amp;", "&")
    };
    let parts = all
        .iter()
        .map(|(name, value)| part(name, false, text(value).as_bytes()));
    send(bed, address, parts.collect()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_is_filed_as_the_page_shows_it_and_nobody_twice() {
    bounded(async {
        let mut bed = Bed::new().await;
        bed.visitor(lead("ada"));
        assert_eq!(bed.get(ADDRESS).await.status, 200);
        let table = format!("E-Mail;Art\n{CANARY}@mail.example;Weg damit\nnobody;Auskunft\n{CANARY}@mail.example;Weg damit\n");
        let asks = upload(&bed, &table).await;
        assert_eq!(asks.status, 200, "{asks:?}");
        for said in ["no column is recognized as the date received", "Weg damit", "B (Art)"] {
            assert!(asks.text.contains(said), "{said}: {}", asks.text);
        }
        assert!(!asks.text.contains("value=\"file\""), "nothing can be submitted yet: {}", asks.text);

        let today = Timestamp::now().to_zoned(TimeZone::UTC).date().to_string();
        let settled = [("say.received", &*today), ("say.kind", "Weg damit=deletion"), ("do", "look")];
        let shown = press(&bed, &asks, ADDRESS, &settled).await;
        for said in ["Submit 1 request<", "Deletion: 1", "Row 3, column A (E-Mail): the value is not a valid email address", "&quot;Weg damit&quot; means Deletion"] {
            assert!(shown.text.contains(said), "{said}: {}", shown.text);
        }
        // Recognized terms are listed too, so that a misread term cannot cause an erasure
        // unnoticed.
        let (_, known) = asks.text.split_once("id=\"known\"").unwrap();
        assert!(known.contains(">Auskunft</label>"), "{known}");
        // Settings that have not been previewed cannot be submitted.
        let changed = press(&bed, &shown, ADDRESS, &[("column.1", "B="), ("do", "file")]).await;
        assert!(changed.text.contains("Update preview"), "{}", changed.text);
        assert!(bed.ledger.counts().await.empty);

        let filed = press(&bed, &shown, ADDRESS, &[("do", "file")]).await;
        assert!(filed.text.contains("1 submitted, 1 not submitted"), "{}", filed.text);
        let link = Regex::new("href=\"/requests/([-0-9a-f]{36})\"").unwrap();
        let id = link.captures(&filed.text).unwrap()[1].to_owned();
        let view = bed.ledger.read(id.parse().unwrap()).await;
        assert_eq!((view.channel, view.state), (Channel::Operator, RequestState::Open));
        let results = press(&bed, &filed, "/file/table/results", &[]).await;
        assert!(results.headers["content-disposition"].to_str().unwrap().starts_with("attachment"));
        assert!(results.text.contains(&format!("{CANARY}@mail.example;Weg damit;{id};filed;")), "{}", results.text);
        assert!(results.text.contains(&format!(";{id};same as row 2;")), "{}", results.text);

        // Importing the same file again creates no duplicates, even for another user.
        bed.visitor(lead("ben"));
        let asks = upload(&bed, &table).await;
        let shown = press(&bed, &asks, ADDRESS, &settled).await;
        let again = press(&bed, &shown, ADDRESS, &[("do", "file")]).await;
        assert!(again.text.contains("0 submitted, 1 already submitted"), "{}", again.text);
        // The state in a preview's form is valid only for the user who loaded it.
        bed.visitor(lead("ada"));
        let foreign = press(&bed, &shown, ADDRESS, &[("do", "file")]).await;
        assert_eq!(foreign.status, 422, "{foreign:?}");

        for page in [filed, again] {
            assert!(!page.text.contains(CANARY), "{}", page.text);
        }
        assert!(!logged().contains(CANARY));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tracker_is_submitted_by_status_with_the_previewed_values() {
    bounded(async {
        let mut bed = Bed::new().await;
        bed.visitor(lead("ada"));
        let day = Timestamp::now().to_zoned(TimeZone::UTC).date().yesterday().unwrap();
        let table = format!(
            "Email,Request,Date Created,Status,Message\n\
             Ada <{CANARY}@mail.example>,Access; Correction,{day},Open,Lind not Lund\nbob@mail.example,Delete,{day},Rejected,\n"
        );
        let questions = upload(&bed, &table).await;
        assert!(!questions.text.contains("name=\"do\" value=\"file\""), "{}", questions.text);
        assert!(questions.text.contains("name=\"say.received.1\""), "{}", questions.text);
        let answers = [
            ("say.column", "C=received"),
            ("say.rows.2", "D:Open=file"),
            ("say.rows.3", "D:Rejected=leave-out"),
            ("do", "look"),
        ];
        let preview = press(&bed, &questions, ADDRESS, &answers).await;
        let sample = format!("Row 2: correction, email &quot;{CANARY}@mail.example&quot;, received {day}, message &quot;Lind not Lund&quot;");
        assert!(preview.text.contains(&sample) && !preview.text.contains("bob@"), "{}", preview.text);

        let results = press(&bed, &preview, ADDRESS, &[("do", "file")]).await;
        assert!(results.text.contains(">2 submitted<") && results.text.contains("left out by status"), "{}", results.text);
        let link = Regex::new("href=\"(/requests/[-0-9a-f]{36})\"").unwrap();
        let address = &link.captures_iter(&results.text).nth(1).unwrap()[1];
        let subject = bed.press(&bed.get(address).await, address, "").await;
        assert!(subject.text.contains("Correction request") && subject.text.contains("Lind not Lund"), "{}", subject.text);
        assert!(!logged().contains(CANARY));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_no_table_or_too_large_a_one_is_refused_at_once() {
    bounded(async {
        let mut bed = Bed::new().await;
        bed.visitor(lead("ada"));
        let paper = upload(&bed, "%PDF-1.7").await;
        assert_eq!(paper.status, 422);
        assert!(paper.text.contains("the file is a PDF"), "{}", paper.text);
        let none = send(&bed, ADDRESS, vec![part("do", false, b"look")]).await;
        assert!(none.text.contains("Choose a file first"), "{}", none.text);
        // The body never ends, so the desk must reject the upload without reading it.
        let endless = futures::stream::pending::<Result<Vec<u8>, std::io::Error>>();
        let request = Request::post(ADDRESS)
            .header(
                "content-type",
                format!("multipart/form-data; boundary={BOUNDARY}"),
            )
            .header("content-length", 200 << 20)
            .body(Body::from_stream(endless));
        let refused = bed.answer(request.unwrap()).await;
        assert_eq!(refused.status, 413);
        assert!(refused.text.contains("64 MiB"), "{}", refused.text);
    })
    .await;
}
