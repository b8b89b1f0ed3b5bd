//! Writes UTF-8 CSV files, such as the yearly reports on privacy requests, for use in spreadsheet
//! applications. Every cell is escaped against formula injection.

use csv::Writer;

use crate::results::escape_formula;

/// The byte order mark that must start an export, so that spreadsheet applications detect UTF-8.
pub const UTF8_BOM: &str = "\u{feff}";

/// Encodes rows as CSV. Fails if the rows differ in length.
pub fn encode_rows<R>(rows: impl IntoIterator<Item = R>) -> Result<String, csv::Error>
where
    R: IntoIterator<Item = String>,
{
    let mut writer = Writer::from_writer(Vec::new());
    for row in rows {
        writer.write_record(row.into_iter().map(|cell| escape_formula(&cell)))?;
    }
    let bytes = writer.into_inner().map_err(|e| e.into_error())?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_formulas_and_quotes_separators() {
        let row = ["a, b", "=1+1", "12.5", "-"].map(str::to_owned);
        assert_eq!(encode_rows([row]).unwrap(), "\"a, b\",'=1+1,12.5,-\n");
    }
}
