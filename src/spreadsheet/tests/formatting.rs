//! Tests number formats and strikethrough in each workbook format.

use std::io::{Cursor, Write as _};

use super::workbooks::{SheetXml, relocated_xlsx, row_xml, styled_ods, xlsx};
use super::{offered_choices, parse_with, row_summaries};
use crate::ParsedSpreadsheet;
use crate::settings::{ImportSettings, RowAction};

const STRUCK_CHOICES: &str = "rows struck=skip, rows struck=submit";

/// Parses a list of customer numbers as deletion requests, with these values for the `rows`
/// setting.
fn parse_customer_list(bytes: &[u8], decisions: &[&str]) -> ParsedSpreadsheet {
    let mut settings = ImportSettings::default();
    settings.apply("kind", "deletion").unwrap();
    settings.apply("received", "2026-12-01").unwrap();
    for decision in decisions {
        settings.apply("rows", decision).unwrap();
    }
    parse_with(bytes, &settings)
}

/// Returns the submitted customer number of each row, or the reason why the row is not submitted.
fn customers(spreadsheet: &ParsedSpreadsheet) -> Vec<String> {
    let rows = row_summaries(spreadsheet).into_iter();
    rows.map(|(_, text)| text.replace("deletion 2026-12-01 customerId=", ""))
        .collect()
}

fn results_file(spreadsheet: &ParsedSpreadsheet) -> Vec<u8> {
    let outcomes = crate::results::outcomes_by_row(spreadsheet, &[].into(), "");
    crate::results::write_results(&spreadsheet.grid, spreadsheet.header, ',', &outcomes).unwrap()
}

fn customer_sheet(cells: &[&str]) -> SheetXml {
    let rows = std::iter::once(&"Customer ID").chain(cells).zip(1..);
    SheetXml {
        rows: rows
            .map(|(cell, number)| row_xml(number, &[cell]))
            .collect(),
        ..SheetXml::default()
    }
}

#[test]
fn xlsx_numbers_are_submitted_as_displayed() {
    let mut sheet = customer_sheet(&["#4721#3", "#4722#4"]);
    // References are optional.
    sheet.rows += r#"<row><c s="3"><v>4723</v></c></row>"#;
    let actual = customers(&parse_customer_list(&xlsx(&sheet), &[]));
    assert_eq!([&actual[0], &actual[2]], ["C-004721", "C-004723"]);
    assert!(
        actual[1].contains("number format displays a different value"),
        "{actual:?}"
    );
}

#[test]
fn rejects_predefined_percentage_format() {
    let actual = customers(&parse_customer_list(
        &xlsx(&customer_sheet(&["#12#7"])),
        &[],
    ));
    assert!(
        actual[0].contains("displays a different value"),
        "{actual:?}"
    );
}

#[test]
fn merged_cell_keeps_its_formatting_in_every_row() {
    let merged = |cell: &str| {
        let sheet = SheetXml {
            merged: "A2:A3",
            ..customer_sheet(&[cell])
        };
        customers(&parse_customer_list(&xlsx(&sheet), &["struck=skip"]))
    };
    assert_eq!(merged("#815#1"), ["00815", "same as 2"]);
    assert_eq!(merged("#815#5"), ["struck through"; 2]);
    assert!(merged("#1234567890123450")[1].contains("first 15 digits"));
}

#[test]
fn finds_xlsx_parts_in_any_directory_and_with_backslashes() {
    let sheet = customer_sheet(&["#4721#3", "#4722#5"]);
    for (dir, separator) in [("xl/", "\\"), ("", "/"), ("book/", "/")] {
        let spreadsheet =
            parse_customer_list(&relocated_xlsx(&sheet, dir, separator), &["struck=skip"]);
        assert_eq!(
            customers(&spreadsheet),
            ["C-004721", "struck through"],
            "{dir}"
        );
    }
}

#[test]
fn struck_through_xlsx_rows_need_a_decision() {
    let mut sheet = customer_sheet(&["#11#6", "#12#5"]);
    sheet.strings = "<si><t>13</t></si><si><r><rPr><strike/></rPr><t>1</t></r><r><t>4</t></r></si>";
    sheet.rows += r#"<row r="4"><c r="A4" t="s"><v>0</v></c><c r="B4" s="5"/></row><row r="5"><c r="A5" t="s"><v>1</v></c></row>
        <row r="6"><c r="A6" t="inlineStr"><is><r><rPr><strike/></rPr><t>15</t></r></is></c></row>"#;
    let workbook = xlsx(&sheet);
    assert_eq!(
        offered_choices(&parse_customer_list(&workbook, &[])),
        [STRUCK_CHOICES]
    );
    let spreadsheet = parse_customer_list(&workbook, &["struck=skip"]);
    assert!(spreadsheet.ambiguities.is_empty());
    let struck = "struck through";
    assert_eq!(
        customers(&spreadsheet),
        ["11", struck, "13", struck, struck]
    );
    assert_eq!(
        customers(&parse_customer_list(&workbook, &["struck=submit"])),
        ["11", "12", "13", "14", "15"]
    );

    // The results file has no formatting, and must not submit those rows silently.
    let results = results_file(&spreadsheet);
    assert_eq!(
        offered_choices(&parse_customer_list(&results, &[])),
        ["rows D:struck through=skip, rows D:struck through=submit"]
    );
}

#[test]
fn results_keep_strikethrough_of_row_skipped_by_status() {
    let workbook = xlsx(&SheetXml {
        rows: [
            row_xml(1, &["Customer ID", "Status"]),
            row_xml(2, &["#11#5", "Waiting"]),
        ]
        .concat(),
        ..SheetXml::default()
    });
    let question = ["rows E:struck through=skip, rows E:struck through=submit"];
    // Strikethrough needs no decision of its own here.
    for decisions in [&["B:*=skip", "struck=skip"][..], &["B:*=skip"][..]] {
        let first = results_file(&parse_customer_list(&workbook, decisions));
        assert_eq!(
            offered_choices(&parse_customer_list(&first, &["B:*=submit"])),
            question
        );
        let second = results_file(&parse_customer_list(&first, &["B:*=skip"]));
        assert_eq!(
            offered_choices(&parse_customer_list(&second, &["B:*=submit"])),
            question
        );
    }
}

#[test]
fn results_keep_strikethrough_of_hidden_row() {
    let mut sheet = customer_sheet(&["#11"]);
    sheet.rows += r#"<row r="3" hidden="1"><c r="A3" s="5"><v>12</v></c></row>"#;
    let settings = ImportSettings {
        hidden_rows: Some(RowAction::Skip),
        ..ImportSettings::default()
    };
    let results = results_file(&parse_with(xlsx(&sheet), &settings));
    assert_eq!(
        offered_choices(&parse_customer_list(&results, &["D:hidden=submit"])),
        ["rows D:hidden and struck through=skip, rows D:hidden and struck through=submit"]
    );
}

#[test]
fn conditional_strikethrough_needs_confirmation() {
    let with_rule = |trailer| {
        xlsx(&SheetXml {
            trailer,
            ..customer_sheet(&["#11"])
        })
    };
    let bold = with_rule(r#"<conditionalFormatting><cfRule dxfId="0"/></conditionalFormatting>"#);
    assert!(parse_customer_list(&bold, &[]).ambiguities.is_empty());
    let struck = with_rule(r#"<conditionalFormatting><cfRule dxfId="1"/></conditionalFormatting>"#);
    assert_eq!(
        offered_choices(&parse_customer_list(&struck, &["struck=skip"])),
        ["rows struck=submit"]
    );
    assert!(
        parse_customer_list(&struck, &["struck=submit"])
            .ambiguities
            .is_empty()
    );
}

#[test]
fn ods_numbers_and_strikethrough_are_read() {
    let styles = r#"<style:style style:name="gone"><style:text-properties style:text-line-through-style="solid"/></style:style>
        <style:style style:name="child" style:parent-style-name="gone"/><style:style style:name="plain"/>"#;
    let number = |value: u32, style: &str, content: &str| {
        format!(
            r#"<table:table-row><table:table-cell {style} office:value-type="float" office:value="{value}">{content}</table:table-cell></table:table-row>"#
        )
    };
    let plain = r#"table:style-name="plain""#;
    let rows = [
        r#"<table:table-column table:default-cell-style-name="gone"/><table:table-row>
           <table:table-cell office:value-type="string"><text:p>Customer ID</text:p></table:table-cell></table:table-row>"#.replace("\n           ", ""),
        number(4721, plain, "<office:annotation><text:p>note</text:p></office:annotation><text:p>C&amp;A-004721</text:p>"),
        number(4891, plain, "<text:p>4,891</text:p>"),
        number(13, r#"table:style-name="child""#, "<text:p>13</text:p>"),
        number(14, "", "<text:p>14</text:p>"),
        number(15, plain, r#"<text:p><text:span text:style-name="gone">15</text:span></text:p>"#),
    ];
    let workbook = styled_ods(styles, &rows.concat());
    assert_eq!(
        offered_choices(&parse_customer_list(&workbook, &[])),
        [STRUCK_CHOICES]
    );
    let struck = "struck through";
    assert_eq!(
        customers(&parse_customer_list(&workbook, &["struck=skip"])),
        ["C&A-004721", "4891", struck, struck, struck]
    );
}

fn le_bytes(values: &[u16]) -> Vec<u8> {
    values
        .iter()
        .flat_map(|value| value.to_le_bytes())
        .collect()
}

fn biff_record(kind: u16, parts: &[&[u8]]) -> Vec<u8> {
    let data = parts.concat();
    [le_bytes(&[kind, data.len().try_into().unwrap()]), data].concat()
}

/// Builds an .xls with the header "Customer ID" in B1, followed by these cell records.
///
/// Styles: 1 is `00000000`, 2 is `"№"000000`, 3 is struck through.
fn xls(cells: &[Vec<u8>]) -> Vec<u8> {
    let begin = |kind: u16| biff_record(0x0809, &[&le_bytes(&[0x0600, kind, 0, 0, 0, 0, 0, 0])]);
    let end = biff_record(0x000a, &[]);
    let mut globals = begin(0x0005);
    for flags in [0, 0, 0, 0, 8] {
        globals.extend(biff_record(
            0x0031,
            &[&le_bytes(&[200, flags, 0, 400, 0, 0, 0, 0])],
        ));
    }
    globals.extend(biff_record(
        0x041e,
        &[&le_bytes(&[164, 8]), b"\x0000000000"],
    ));
    let code: Vec<u16> = "\"№\"000000".encode_utf16().collect();
    globals.extend(biff_record(
        0x041e,
        &[&le_bytes(&[165, 9]), &[1], &le_bytes(&code)],
    ));
    for (font, format) in [(0, 0), (0, 164), (0, 165), (5, 0)] {
        globals.extend(biff_record(0x00e0, &[&le_bytes(&[font, format]), &[0; 16]]));
    }
    let sheet = |offset: usize| {
        let offset = u32::try_from(offset).unwrap().to_le_bytes();
        biff_record(0x0085, &[&offset, b"\0\0\x01\0a"])
    };
    let offset = globals.len() + sheet(0).len() + end.len();
    let header = biff_record(0x0204, &[&le_bytes(&[0, 1, 0, 11]), b"\0Customer ID"]);
    let mut stream = [
        globals,
        sheet(offset),
        end.clone(),
        begin(0x0010),
        header,
        cells.concat(),
        end,
    ]
    .concat();
    // Excel pads the stream too, which keeps it out of the container's mini stream.
    stream.resize(4096, 0);
    let mut file =
        cfb::CompoundFile::create_with_version(cfb::Version::V3, Cursor::new(Vec::new())).unwrap();
    file.create_stream("/Workbook")
        .unwrap()
        .write_all(&stream)
        .unwrap();
    file.into_inner().into_inner()
}

#[test]
fn xls_numbers_and_strikethrough_are_read() {
    let number = |row: u16, style: u16, value: f64| {
        biff_record(0x0203, &[&le_bytes(&[row, 1, style]), &value.to_le_bytes()])
    };
    let integer = |style: u16, value: u32| {
        [le_bytes(&[style]), (value << 2 | 2).to_le_bytes().to_vec()].concat()
    };
    let two_cells = biff_record(
        0x00bd,
        &[
            &le_bytes(&[2, 0]),
            &integer(0, 7),
            &integer(2, 4721),
            &le_bytes(&[1]),
        ],
    );
    let workbook = xls(&[number(1, 1, 4891.0), two_cells, number(3, 3, 12_345_678.0)]);
    assert_eq!(
        offered_choices(&parse_customer_list(&workbook, &["A:*=submit"])),
        [STRUCK_CHOICES]
    );
    assert_eq!(
        customers(&parse_customer_list(&workbook, &["struck=skip"])),
        ["00004891", "№004721", "struck through"]
    );
}
