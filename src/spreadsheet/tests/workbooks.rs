//! Builds minimal .xlsx and .ods files, and tests how workbooks are read.

use std::io::{Cursor, Write as _};

use zip::write::SimpleFileOptions;
use zip::{ZipArchive, ZipWriter};

use super::{expected_rows, offered_choices, parse, parse_with, row_summaries};
use crate::grid::MAX_CELLS;
use crate::parse_spreadsheet;
use crate::settings::{ImportSettings, WorkflowContext};
use crate::workbook::check_uncompressed_size;

/// The XML fragments of a test sheet.
#[derive(Default)]
pub struct SheetXml {
    pub rows: String,
    pub merged: &'static str,
    /// The number of additional sheets with the same rows.
    pub extra_sheets: usize,
    /// XML that follows the rows.
    pub trailer: &'static str,
    /// The `si` elements of the shared strings.
    pub strings: &'static str,
}

pub fn zip_archive(parts: &[(&str, String)]) -> Vec<u8> {
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, text) in parts {
        archive
            .start_file(*name, SimpleFileOptions::default())
            .unwrap();
        archive.write_all(text.as_bytes()).unwrap();
    }
    archive.finish().unwrap().into_inner()
}

pub fn xlsx(sheet: &SheetXml) -> Vec<u8> {
    relocated_xlsx(sheet, "xl/", "/")
}

/// Builds an .xlsx with its parts in `dir`, and `separator` as the path separator in entry names.
///
/// Styles: 1 is `00000`, 2 a date, 3 `"C-"000000`, 4 `"C-"#,##0`, 5 struck through, 6 has
/// strikethrough switched off, 7 is `0%`.
pub fn relocated_xlsx(sheet: &SheetXml, dir: &str, separator: &str) -> Vec<u8> {
    let main = "http://schemas.openxmlformats.org/spreadsheetml/2006/main";
    let office = "http://schemas.openxmlformats.org/officeDocument/2006/relationships";
    let package = "http://schemas.openxmlformats.org/package/2006";
    let sheet_numbers = 1..=sheet.extra_sheets + 1;
    let sheets: String = sheet_numbers
        .clone()
        .map(|n| format!("<sheet name=\"People {n}\" sheetId=\"{n}\" r:id=\"r{n}\"/>"))
        .collect();
    let targets: String = sheet_numbers.clone()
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
                "<Relationships xmlns=\"{package}/relationships\"><Relationship Id=\"r\" Type=\"{office}/officeDocument\" Target=\"{dir}workbook.xml\"/></Relationships>"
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
    for n in sheet_numbers {
        let text = format!(
            "<worksheet xmlns=\"{main}\"><sheetData>{}</sheetData>{merged}{}</worksheet>",
            sheet.rows, sheet.trailer
        );
        parts.push((format!("xl/worksheets/sheet{n}.xml"), text));
    }
    for (name, _) in &mut parts {
        *name = name.replace("xl/", dir).replace('/', separator);
    }
    let parts: Vec<(&str, String)> = parts
        .iter()
        .map(|(name, text)| (name.as_str(), text.clone()))
        .collect();
    zip_archive(&parts)
}

/// Builds the XML of a row. `#VALUE` is a number, `#VALUE#STYLE` is a number with a style index,
/// and anything else is text.
pub fn row_xml(number: u32, cells: &[&str]) -> String {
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
fn reads_xlsx_values_and_row_numbers() {
    let rows = [
        row_xml(2, &["December"]),
        row_xml(4, &["Customer ID", "Email", "Request", "Received"]),
        row_xml(5, &["#4711", "ada@example.com", "deletion", "#46359#2"]),
        row_xml(7, &["#4712", "bob@example.org", "access", "#46370#2"]),
    ];
    let spreadsheet = parse(xlsx(&SheetXml {
        rows: rows.concat(),
        ..SheetXml::default()
    }));
    assert_eq!(row_summaries(&spreadsheet), expected_rows([5, 7]));
    assert_eq!(offered_choices(&spreadsheet), Vec::<String>::new());
}

#[test]
fn uses_displayed_numbers_and_rejects_mangled_ones() {
    let rows = [
        row_xml(1, &["customerId", "request", "received"]),
        row_xml(2, &["#815#1", "deletion", "2026-12-01"]),
        row_xml(3, &["#1234567890123450", "", ""]),
        row_xml(4, &["#46359#2", "", ""]),
    ];
    let spreadsheet = parse(xlsx(&SheetXml {
        rows: rows.concat(),
        merged: "B2:B4",
        ..SheetXml::default()
    }));
    let actual = row_summaries(&spreadsheet);
    assert_eq!(actual[0].1, "deletion 2026-12-01 customerId=00815");
    assert!(actual[1].1.contains("first 15 digits"), "{actual:?}");
    assert!(
        actual[2].1.contains("converted this identifier to a date"),
        "{actual:?}"
    );
}

#[test]
fn merged_cell_applies_to_every_spanned_row() {
    let rows = [
        row_xml(1, &["customerId", "request", "received"]),
        row_xml(2, &["#1", "deletion", "2026-12-01"]),
        row_xml(3, &["#2", "", "2026-12-02"]),
        row_xml(4, &["#3", "", "2026-12-02"]),
    ];
    let spreadsheet = parse(xlsx(&SheetXml {
        rows: rows.concat(),
        merged: "B2:B3",
        ..SheetXml::default()
    }));
    let actual = row_summaries(&spreadsheet);
    assert_eq!(actual[1].1, "deletion 2026-12-02 customerId=2");
    assert!(
        actual[2].1.contains("the request type is missing"),
        "{actual:?}"
    );
}

#[test]
fn requires_sheet_selection_when_several_have_data() {
    let rows = row_xml(1, &["customerId", "request", "received"])
        + &row_xml(2, &["#1", "deletion", "2026-12-01"]);
    let workbook = xlsx(&SheetXml {
        rows,
        extra_sheets: 1,
        ..SheetXml::default()
    });
    let ambiguity = parse_spreadsheet(
        &workbook,
        &ImportSettings::default(),
        &super::test_workflow(),
    )
    .err()
    .unwrap()
    .0;
    let sheets: Vec<&str> = ambiguity.choices.iter().map(|c| c.value.as_str()).collect();
    assert_eq!(sheets, ["People 1", "People 2"]);
    let settings = ImportSettings {
        sheet: Some("people 2".to_owned()),
        ..ImportSettings::default()
    };
    assert_eq!(row_summaries(&parse_with(&workbook, &settings)).len(), 1);
}

fn ods(rows: &str) -> Vec<u8> {
    styled_ods("", rows)
}

pub fn styled_ods(styles: &str, rows: &str) -> Vec<u8> {
    let namespaces = "xmlns:office=\"urn:oasis:names:tc:opendocument:xmlns:office:1.0\" xmlns:table=\"urn:oasis:names:tc:opendocument:xmlns:table:1.0\" \
        xmlns:text=\"urn:oasis:names:tc:opendocument:xmlns:text:1.0\"";
    let table = format!("<table:table table:name=\"People\">{rows}</table:table>");
    let content = format!(
        "<office:document-content {namespaces}><office:automatic-styles>{styles}</office:automatic-styles><office:body><office:spreadsheet>{table}</office:spreadsheet></office:body></office:document-content>"
    );
    zip_archive(&[
        (
            "mimetype",
            "application/vnd.oasis.opendocument.spreadsheet".to_owned(),
        ),
        ("META-INF/manifest.xml", "<manifest/>".to_owned()),
        ("content.xml", content),
    ])
}

#[test]
fn reads_ods_with_repeated_and_hidden_rows() {
    let cell = |text: &str| {
        format!(
            "<table:table-cell office:value-type=\"string\"><text:p>{text}</text:p></table:table-cell>"
        )
    };
    let ods_row = |attributes: &str, cells: &[&str]| {
        let cells: String = cells.iter().map(|c| cell(c)).collect();
        format!("<table:table-row {attributes}>{cells}</table:table-row>")
    };
    let empty = "<table:table-row table:number-rows-repeated=\"3\"><table:table-cell table:number-columns-repeated=\"1024\"/></table:table-row>";
    let text = [
        ods_row("", &["customerId", "request", "received"]),
        empty.to_owned(),
        ods_row(
            "table:visibility=\"filter\"",
            &["4711", "deletion", "2026-12-01"],
        ),
        ods_row("", &["4712", "deletion", "2026-12-01"]),
        empty.replace("\"3\"", "\"1048569\""),
    ];
    let spreadsheet = parse(ods(&text.concat()));
    assert_eq!(
        offered_choices(&spreadsheet),
        ["hidden-rows submit, hidden-rows skip"]
    );
    assert_eq!(
        row_summaries(&spreadsheet)[1],
        (6, "deletion 2026-12-01 customerId=4712".to_owned())
    );
}

#[test]
fn rejects_oversized_files_and_zip_bombs() {
    let error_for = |bytes: &[u8], workflow: &WorkflowContext| {
        parse_spreadsheet(bytes, &ImportSettings::default(), workflow)
            .err()
            .unwrap()
            .to_string()
    };
    let workflow = super::test_workflow();
    let cell = "<table:table-cell table:number-columns-repeated=\"16000\" office:value-type=\"float\" office:value=\"1\"/>";
    let rows =
        format!("<table:table-row table:number-rows-repeated=\"1000000\">{cell}</table:table-row>");
    assert!(error_for(&ods(&rows), &workflow).contains(&MAX_CELLS.to_string()));
    let far = row_xml(1, &["#1"]) + "<row r=\"1048576\"><c r=\"XFD1048576\"><v>1</v></c></row>";
    assert!(
        error_for(
            &xlsx(&SheetXml {
                rows: far,
                ..SheetXml::default()
            }),
            &workflow
        )
        .contains("columns")
    );
    let bomb = xlsx(&SheetXml {
        rows: " ".repeat(3 << 20),
        ..SheetXml::default()
    });
    assert!(bomb.len() < 1 << 17);
    let mut bomb = ZipArchive::new(Cursor::new(bomb.as_slice())).unwrap();
    let error = check_uncompressed_size(&mut bomb, 2 << 20)
        .err()
        .unwrap()
        .to_string();
    assert!(
        error.contains("uncompressed workbook exceeds the limit of 2 MiB"),
        "{error}"
    );
    assert!(error_for(&vec![b'a'; (64 << 20) + 1], &workflow).contains("MiB"));
}

#[test]
fn reports_specific_error_for_unsupported_files() {
    for (bytes, expected) in [
        (b"%PDF-1.7".to_vec(), "PDF"),
        (zip_archive(&[("people.csv", "a".to_owned())]), "unpack it"),
        (b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1".to_vec(), "password"),
        (b"PK\x03\x04".to_vec(), "failed to read the workbook"),
        (b"".to_vec(), "the spreadsheet is empty"),
    ] {
        let error = parse_spreadsheet(&bytes, &ImportSettings::default(), &super::test_workflow())
            .err()
            .unwrap()
            .to_string();
        assert!(error.contains(expected), "{error}");
    }
}
