//! Tests number formats and strikethrough in each workbook format.

use std::io::{Cursor, Write as _};

use super::books::{Sheet, relocated_xlsx, row, styled_ods, xlsx};
use super::{doubts, read_with, said};
use crate::Understood;
use crate::settings::{RowAction, Settings};

const STRUCK_QUESTION: &str = "rows struck=leave-out, rows struck=file";

/// Parses a list of customer numbers as deletion requests, with these values for the `rows`
/// setting.
fn read_list(bytes: &[u8], decisions: &[&str]) -> Understood {
    let mut settings = Settings::default();
    settings.choose("kind", "deletion").unwrap();
    settings.choose("received", "2026-12-01").unwrap();
    for decision in decisions {
        settings.choose("rows", decision).unwrap();
    }
    read_with(bytes, &settings)
}

/// Returns the submitted customer number of each row, or the reason why the row is not submitted.
fn customers(table: &Understood) -> Vec<String> {
    let rows = said(table).into_iter();
    rows.map(|(_, text)| text.replace("deletion 2026-12-01 customerId=", ""))
        .collect()
}

fn results_file(table: &Understood) -> Vec<u8> {
    let outcomes = crate::results::of_all_rows(table, &[].into(), "");
    crate::results::write(&table.grid, table.header, ',', &outcomes).unwrap()
}

fn customer_sheet(cells: &[&str]) -> Sheet {
    let rows = std::iter::once(&"Customer ID").chain(cells).zip(1..);
    Sheet {
        rows: rows.map(|(cell, number)| row(number, &[cell])).collect(),
        ..Sheet::default()
    }
}

#[test]
fn xlsx_numbers_are_submitted_as_displayed() {
    let mut sheet = customer_sheet(&["#4721#3", "#4722#4"]);
    // References are optional.
    sheet.rows += r#"<row><c s="3"><v>4723</v></c></row>"#;
    let found = customers(&read_list(&xlsx(&sheet), &[]));
    assert_eq!([&found[0], &found[2]], ["C-004721", "C-004723"]);
    assert!(
        found[1].contains("number format displays a different value"),
        "{found:?}"
    );
}

#[test]
fn a_predefined_percentage_format_is_rejected() {
    let found = customers(&read_list(&xlsx(&customer_sheet(&["#12#7"])), &[]));
    assert!(found[0].contains("displays a different value"), "{found:?}");
}

#[test]
fn a_merged_cell_keeps_its_formatting_in_every_row() {
    let merged = |cell: &str| {
        let sheet = Sheet {
            merged: "A2:A3",
            ..customer_sheet(&[cell])
        };
        customers(&read_list(&xlsx(&sheet), &["struck=leave-out"]))
    };
    assert_eq!(merged("#815#1"), ["00815", "same as 2"]);
    assert_eq!(merged("#815#5"), ["struck through"; 2]);
    assert!(merged("#1234567890123450")[1].contains("first 15 digits"));
}

#[test]
fn xlsx_parts_may_be_anywhere_and_named_with_backslashes() {
    let sheet = customer_sheet(&["#4721#3", "#4722#5"]);
    for (folder, separator) in [("xl/", "\\"), ("", "/"), ("book/", "/")] {
        let table = read_list(
            &relocated_xlsx(&sheet, folder, separator),
            &["struck=leave-out"],
        );
        assert_eq!(
            customers(&table),
            ["C-004721", "struck through"],
            "{folder}"
        );
    }
}

#[test]
fn struck_through_xlsx_rows_need_a_decision() {
    let mut sheet = customer_sheet(&["#11#6", "#12#5"]);
    sheet.strings = "<si><t>13</t></si><si><r><rPr><strike/></rPr><t>1</t></r><r><t>4</t></r></si>";
    sheet.rows += r#"<row r="4"><c r="A4" t="s"><v>0</v></c><c r="B4" s="5"/></row><row r="5"><c r="A5" t="s"><v>1</v></c></row>
        <row r="6"><c r="A6" t="inlineStr"><is><r><rPr><strike/></rPr><t>15</t></r></is></c></row>"#;
    let book = xlsx(&sheet);
    assert_eq!(doubts(&read_list(&book, &[])), [STRUCK_QUESTION]);
    let table = read_list(&book, &["struck=leave-out"]);
    assert!(table.doubts.is_empty());
    let struck = "struck through";
    assert_eq!(customers(&table), ["11", struck, "13", struck, struck]);
    assert_eq!(
        customers(&read_list(&book, &["struck=file"])),
        ["11", "12", "13", "14", "15"]
    );

    // The results file has no formatting, and must not submit those rows silently.
    let results = results_file(&table);
    assert_eq!(
        doubts(&read_list(&results, &[])),
        ["rows D:struck through=leave-out, rows D:struck through=file"]
    );
}

#[test]
fn results_keep_the_strikethrough_of_a_row_that_its_status_leaves_out() {
    let book = xlsx(&Sheet {
        rows: [
            row(1, &["Customer ID", "Status"]),
            row(2, &["#11#5", "Waiting"]),
        ]
        .concat(),
        ..Sheet::default()
    });
    let question = ["rows E:struck through=leave-out, rows E:struck through=file"];
    // Strikethrough needs no decision of its own here.
    for decisions in [
        &["B:*=leave-out", "struck=leave-out"][..],
        &["B:*=leave-out"][..],
    ] {
        let first = results_file(&read_list(&book, decisions));
        assert_eq!(doubts(&read_list(&first, &["B:*=file"])), question);
        let second = results_file(&read_list(&first, &["B:*=leave-out"]));
        assert_eq!(doubts(&read_list(&second, &["B:*=file"])), question);
    }
}

#[test]
fn results_keep_the_strikethrough_of_a_hidden_row() {
    let mut sheet = customer_sheet(&["#11"]);
    sheet.rows += r#"<row r="3" hidden="1"><c r="A3" s="5"><v>12</v></c></row>"#;
    let settings = Settings {
        hidden: Some(RowAction::LeaveOut),
        ..Settings::default()
    };
    let results = results_file(&read_with(xlsx(&sheet), &settings));
    assert_eq!(
        doubts(&read_list(&results, &["D:hidden=file"])),
        ["rows D:hidden and struck through=leave-out, rows D:hidden and struck through=file"]
    );
}

#[test]
fn conditional_strikethrough_needs_confirmation() {
    let with_rule = |trailer| {
        xlsx(&Sheet {
            trailer,
            ..customer_sheet(&["#11"])
        })
    };
    let bold = with_rule(r#"<conditionalFormatting><cfRule dxfId="0"/></conditionalFormatting>"#);
    assert!(read_list(&bold, &[]).doubts.is_empty());
    let struck = with_rule(r#"<conditionalFormatting><cfRule dxfId="1"/></conditionalFormatting>"#);
    assert_eq!(
        doubts(&read_list(&struck, &["struck=leave-out"])),
        ["rows struck=file"]
    );
    assert!(read_list(&struck, &["struck=file"]).doubts.is_empty());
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
    let book = styled_ods(styles, &rows.concat());
    assert_eq!(doubts(&read_list(&book, &[])), [STRUCK_QUESTION]);
    let struck = "struck through";
    assert_eq!(
        customers(&read_list(&book, &["struck=leave-out"])),
        ["C&A-004721", "4891", struck, struck, struck]
    );
}

fn le_bytes(values: &[u16]) -> Vec<u8> {
    values
        .iter()
        .flat_map(|value| value.to_le_bytes())
        .collect()
}

fn record(kind: u16, parts: &[&[u8]]) -> Vec<u8> {
    let data = parts.concat();
    [le_bytes(&[kind, data.len().try_into().unwrap()]), data].concat()
}

/// Builds an .xls with the header "Customer ID" in B1, followed by these cell records.
///
/// Styles: 1 is `00000000`, 2 is `"№"000000`, 3 is struck through.
fn xls(cells: &[Vec<u8>]) -> Vec<u8> {
    let begin = |kind: u16| record(0x0809, &[&le_bytes(&[0x0600, kind, 0, 0, 0, 0, 0, 0])]);
    let end = record(0x000a, &[]);
    let mut globals = begin(0x0005);
    for flags in [0, 0, 0, 0, 8] {
        globals.extend(record(
            0x0031,
            &[&le_bytes(&[200, flags, 0, 400, 0, 0, 0, 0])],
        ));
    }
    globals.extend(record(0x041e, &[&le_bytes(&[164, 8]), b"\x0000000000"]));
    let code: Vec<u16> = "\"№\"000000".encode_utf16().collect();
    globals.extend(record(
        0x041e,
        &[&le_bytes(&[165, 9]), &[1], &le_bytes(&code)],
    ));
    for (font, format) in [(0, 0), (0, 164), (0, 165), (5, 0)] {
        globals.extend(record(0x00e0, &[&le_bytes(&[font, format]), &[0; 16]]));
    }
    let sheet = |offset: usize| {
        let offset = u32::try_from(offset).unwrap().to_le_bytes();
        record(0x0085, &[&offset, b"\0\0\x01\0a"])
    };
    let offset = globals.len() + sheet(0).len() + end.len();
    let header = record(0x0204, &[&le_bytes(&[0, 1, 0, 11]), b"\0Customer ID"]);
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
        record(0x0203, &[&le_bytes(&[row, 1, style]), &value.to_le_bytes()])
    };
    let integer = |style: u16, value: u32| {
        [le_bytes(&[style]), (value << 2 | 2).to_le_bytes().to_vec()].concat()
    };
    let two_cells = record(
        0x00bd,
        &[
            &le_bytes(&[2, 0]),
            &integer(0, 7),
            &integer(2, 4721),
            &le_bytes(&[1]),
        ],
    );
    let book = xls(&[number(1, 1, 4891.0), two_cells, number(3, 3, 12_345_678.0)]);
    assert_eq!(doubts(&read_list(&book, &[])), [STRUCK_QUESTION]);
    assert_eq!(
        customers(&read_list(&book, &["struck=leave-out"])),
        ["00004891", "№004721", "struck through"]
    );
}
