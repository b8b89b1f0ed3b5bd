//! Builds minimal .xlsx and .ods files, and tests how workbooks are read.

use std::io::{Cursor, Write as _};

use zip::write::SimpleFileOptions;
use zip::{ZipArchive, ZipWriter};

use super::{doubts, expected, read, read_with, said};
use crate::grid::CELLS_MAX;
use crate::settings::{Facts, Settings};
use crate::understand;
use crate::workbook::check_unpacked;

/// The XML fragments of a test sheet.
#[derive(Default)]
pub struct Sheet {
    pub rows: String,
    pub merged: &'static str,
    /// The number of additional sheets with the same rows.
    pub others: usize,
    /// XML that follows the rows.
    pub trailer: &'static str,
    /// The `si` elements of the shared strings.
    pub strings: &'static str,
}

pub fn archive(parts: &[(&str, String)]) -> Vec<u8> {
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, text) in parts {
        archive
            .start_file(*name, SimpleFileOptions::default())
            .unwrap();
        archive.write_all(text.as_bytes()).unwrap();
    }
    archive.finish().unwrap().into_inner()
}

pub fn xlsx(sheet: &Sheet) -> Vec<u8> {
    relocated_xlsx(sheet, "xl/", "/")
}

/// Builds an .xlsx with its parts in `dir`, and `separator` as the path separator in entry names.
///
/// Styles: 1 is `00000`, 2 a date, 3 `"C-"000000`, 4 `"C-"#,##0`, 5 struck through, 6 has
/// strikethrough switched off, 7 is `0%`.
pub fn relocated_xlsx(sheet: &Sheet, folder: &str, separator: &str) -> Vec<u8> {
    let main = "http://schemas.openxmlformats.org/spreadsheetml/2006/main";
    let office = "http://schemas.openxmlformats.org/officeDocument/2006/relationships";
    let package = "http://schemas.openxmlformats.org/package/2006";
    let all = 1..=sheet.others + 1;
    let sheets: String = all
        .clone()
        .map(|n| format!("<sheet name=\"People {n}\" sheetId=\"{n}\" r:id=\"r{n}\"/>"))
        .collect();
    let targets: String = all.clone()
        .map(|n| format!("<Relationship Id=\"r{n}\" Type=\"{office}/worksheet\" Target=\"worksheets/sheet{n}.xml\"/>"))
        .collect();
    let formats = r#"<numFmts><numFmt numFmtId="164" formatCode="00000"/><numFmt numFmtId="165" formatCode="&quot;C-&quot;000000"/>
        <numFmt numFmtId="166" formatCode="&quot;C-&quot;#,##0"/></numFmts>"#;
    let styles = r#"<fonts><font/><font><strike/></font><font><strike val="0"/></font></fonts>
        <cellStyleXfs><xf fontId="1"/></cellStyleXfs>
        <cellXfs><xf numFmtId="0"/><xf numFmtId="164"/><xf numFmtId="14"/><xf numFmtId="165"/><xf numFmtId="166"/>
        <xf numFmtId="0" fontId="1"/><xf numFmtId="0" fontId="2"/><xf numFmtId="9"/></cellXfs>
        <dxfs><dxf><font><b/></font></dxf><dxf><font><strike/></font></dxf></dxfs>"#;
    let mut parts = vec![
        (
            "[Content_Types].xml".to_owned(),
            format!("<Types xmlns=\"{package}/content-types\"/>"),
        ),
        (
            "_rels/.rels".to_owned(),
            format!(
                "<Relationships xmlns=\"{package}/relationships\"><Relationship Id=\"r\" Type=\"{office}/officeDocument\" Target=\"{folder}workbook.xml\"/></Relationships>"
            ),
        ),
        (
            "xl/workbook.xml".to_owned(),
            format!(
                "<workbook xmlns=\"{main}\" xmlns:r=\"{office}\"><sheets>{sheets}</sheets></workbook>"
            ),
        ),
        (
            "xl/_rels/workbook.xml.rels".to_owned(),
            format!("<Relationships xmlns=\"{package}/relationships\">{targets}</Relationships>"),
        ),
        (
            "xl/styles.xml".to_owned(),
            format!("<styleSheet xmlns=\"{main}\">{formats}{styles}</styleSheet>"),
        ),
        (
            "xl/sharedStrings.xml".to_owned(),
            format!("<sst xmlns=\"{main}\">{}</sst>", sheet.strings),
        ),
    ];
    let merged = match sheet.merged {
        "" => String::new(),
        area => format!("<mergeCells count=\"1\"><mergeCell ref=\"{area}\"/></mergeCells>"),
    };
    for n in all {
        let text = format!(
            "<worksheet xmlns=\"{main}\"><sheetData>{}</sheetData>{merged}{}</worksheet>",
            sheet.rows, sheet.trailer
        );
        parts.push((format!("xl/worksheets/sheet{n}.xml"), text));
    }
    for (name, _) in &mut parts {
        *name = name.replace("xl/", folder).replace('/', separator);
    }
    let parts: Vec<(&str, String)> = parts
        .iter()
        .map(|(name, text)| (name.as_str(), text.clone()))
        .collect();
    archive(&parts)
}

/// Builds the XML of a row. `#VALUE` is a number, `#VALUE#STYLE` is a number with a style index,
/// and anything else is text.
pub fn row(number: u32, cells: &[&str]) -> String {
    let cells = cells
        .iter()
        .zip('A'..)
        .map(|(text, column)| match text.strip_prefix('#') {
            _ if text.is_empty() => String::new(),
            Some(value) => {
                let (value, style) = value.split_once('#').unwrap_or((value, "0"));
                format!("<c r=\"{column}{number}\" s=\"{style}\"><v>{value}</v></c>")
            }
            None => format!("<c r=\"{column}{number}\" t=\"inlineStr\"><is><t>{text}</t></is></c>"),
        });
    format!("<row r=\"{number}\">{}</row>", cells.collect::<String>())
}

#[test]
fn a_workbook_says_what_people_see() {
    let rows = [
        row(2, &["December"]),
        row(4, &["Customer ID", "Email", "Request", "Received"]),
        row(5, &["#4711", "ada@example.com", "deletion", "#46359#2"]),
        row(7, &["#4712", "bob@example.org", "access", "#46370#2"]),
    ];
    let understood = read(xlsx(&Sheet {
        rows: rows.concat(),
        ..Sheet::default()
    }));
    assert_eq!(said(&understood), expected([5, 7]));
    assert_eq!(doubts(&understood), Vec::<String>::new());
}

#[test]
fn numbers_are_as_they_are_shown_or_not_filed() {
    let rows = [
        row(1, &["customerId", "request", "received"]),
        row(2, &["#815#1", "deletion", "2026-12-01"]),
        row(3, &["#1234567890123450", "", ""]),
        row(4, &["#46359#2", "", ""]),
    ];
    let understood = read(xlsx(&Sheet {
        rows: rows.concat(),
        merged: "B2:B4",
        ..Sheet::default()
    }));
    let found = said(&understood);
    assert_eq!(found[0].1, "deletion 2026-12-01 customerId=00815");
    assert!(found[1].1.contains("first 15 digits"), "{found:?}");
    assert!(
        found[2].1.contains("converted this identifier to a date"),
        "{found:?}"
    );
}

#[test]
fn a_merged_cell_holds_for_every_row_beside_it() {
    let rows = [
        row(1, &["customerId", "request", "received"]),
        row(2, &["#1", "deletion", "2026-12-01"]),
        row(3, &["#2", "", "2026-12-02"]),
        row(4, &["#3", "", "2026-12-02"]),
    ];
    let understood = read(xlsx(&Sheet {
        rows: rows.concat(),
        merged: "B2:B3",
        ..Sheet::default()
    }));
    let found = said(&understood);
    assert_eq!(found[1].1, "deletion 2026-12-02 customerId=2");
    assert!(
        found[2].1.contains("the request type is missing"),
        "{found:?}"
    );
}

#[test]
fn of_several_sheets_a_person_names_one() {
    let rows =
        row(1, &["customerId", "request", "received"]) + &row(2, &["#1", "deletion", "2026-12-01"]);
    let book = xlsx(&Sheet {
        rows,
        others: 1,
        ..Sheet::default()
    });
    let why = understand(&book, &Settings::default(), &super::facts())
        .err()
        .unwrap()
        .0;
    let sheets: Vec<&str> = why.settled_by.iter().map(|c| c.value.as_str()).collect();
    assert_eq!(sheets, ["People 1", "People 2"]);
    let settings = Settings {
        sheet: Some("people 2".to_owned()),
        ..Settings::default()
    };
    assert_eq!(said(&read_with(&book, &settings)).len(), 1);
}

fn ods(rows: &str) -> Vec<u8> {
    styled_ods("", rows)
}

pub fn styled_ods(styles: &str, rows: &str) -> Vec<u8> {
    let names = "xmlns:office=\"urn:oasis:names:tc:opendocument:xmlns:office:1.0\" xmlns:table=\"urn:oasis:names:tc:opendocument:xmlns:table:1.0\" \
        xmlns:text=\"urn:oasis:names:tc:opendocument:xmlns:text:1.0\"";
    let table = format!("<table:table table:name=\"People\">{rows}</table:table>");
    let content = format!(
        "<office:document-content {names}><office:automatic-styles>{styles}</office:automatic-styles><office:body><office:spreadsheet>{table}</office:spreadsheet></office:body></office:document-content>"
    );
    archive(&[
        (
            "mimetype",
            "application/vnd.oasis.opendocument.spreadsheet".to_owned(),
        ),
        ("META-INF/manifest.xml", "<manifest/>".to_owned()),
        ("content.xml", content),
    ])
}

#[test]
fn an_open_document_is_read_with_what_it_repeats() {
    let cell = |text: &str| {
        format!(
            "<table:table-cell office:value-type=\"string\"><text:p>{text}</text:p></table:table-cell>"
        )
    };
    let line = |attributes: &str, cells: &[&str]| {
        let cells: String = cells.iter().map(|c| cell(c)).collect();
        format!("<table:table-row {attributes}>{cells}</table:table-row>")
    };
    let empty = "<table:table-row table:number-rows-repeated=\"3\"><table:table-cell table:number-columns-repeated=\"1024\"/></table:table-row>";
    let text = [
        line("", &["customerId", "request", "received"]),
        empty.to_owned(),
        line(
            "table:visibility=\"filter\"",
            &["4711", "deletion", "2026-12-01"],
        ),
        line("", &["4712", "deletion", "2026-12-01"]),
        empty.replace("\"3\"", "\"1048569\""),
    ];
    let understood = read(ods(&text.concat()));
    assert_eq!(
        doubts(&understood),
        ["hidden-rows file, hidden-rows leave-out"]
    );
    assert_eq!(
        said(&understood)[1],
        (6, "deletion 2026-12-01 customerId=4712".to_owned())
    );
}

#[test]
fn what_no_memory_would_hold_is_refused_at_once() {
    let refused = |bytes: &[u8], facts: &Facts| {
        understand(bytes, &Settings::default(), facts)
            .err()
            .unwrap()
            .to_string()
    };
    let facts = super::facts();
    let cell = "<table:table-cell table:number-columns-repeated=\"16000\" office:value-type=\"float\" office:value=\"1\"/>";
    let rows =
        format!("<table:table-row table:number-rows-repeated=\"1000000\">{cell}</table:table-row>");
    assert!(refused(&ods(&rows), &facts).contains(&CELLS_MAX.to_string()));
    let far = row(1, &["#1"]) + "<row r=\"1048576\"><c r=\"XFD1048576\"><v>1</v></c></row>";
    assert!(
        refused(
            &xlsx(&Sheet {
                rows: far,
                ..Sheet::default()
            }),
            &facts
        )
        .contains("columns")
    );
    let bomb = xlsx(&Sheet {
        rows: " ".repeat(3 << 20),
        ..Sheet::default()
    });
    assert!(bomb.len() < 1 << 17);
    let mut bomb = ZipArchive::new(Cursor::new(bomb.as_slice())).unwrap();
    let why = check_unpacked(&mut bomb, 2 << 20)
        .err()
        .unwrap()
        .to_string();
    assert!(
        why.contains("uncompressed workbook exceeds the limit of 2 MiB"),
        "{why}"
    );
    assert!(refused(&vec![b'a'; (64 << 20) + 1], &facts).contains("MiB"));
}

#[test]
fn what_is_no_table_is_told_by_what_it_is() {
    for (bytes, why) in [
        (b"%PDF-1.7".to_vec(), "PDF"),
        (archive(&[("people.csv", "a".to_owned())]), "unpack it"),
        (b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1".to_vec(), "password"),
        (b"PK\x03\x04".to_vec(), "failed to read the workbook"),
        (b"".to_vec(), "the spreadsheet is empty"),
    ] {
        let said = understand(&bytes, &Settings::default(), &super::facts())
            .err()
            .unwrap()
            .to_string();
        assert!(said.contains(why), "{said}");
    }
}
