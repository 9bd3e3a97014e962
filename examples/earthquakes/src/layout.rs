//! The delimiter and column order of a catalogue, taken from its header.

use super::{event::HEADER, reject::Fault};

const COLUMNS: usize = 11;
const DELIMITERS: [u8; 3] = [b',', b';', b'\t'];

#[derive(Debug)]
pub(super) struct Layout {
    delimiter: u8,
    /// The number of columns in the file, including any that are ignored.
    width: usize,
    /// The index in the file of each column of [`HEADER`].
    indexes: [usize; COLUMNS],
}

impl Default for Layout {
    fn default() -> Self {
        Self { delimiter: b',', width: COLUMNS, indexes: std::array::from_fn(|index| index) }
    }
}

impl Layout {
    /// Parses a header. Returns `None` unless it has each column of [`HEADER`] once, ignoring case, spaces and
    /// underscores.
    pub(super) fn of(header: &str) -> Option<Self> {
        let normalize = |name: &str| name.replace([' ', '_', '"'], "").to_lowercase();
        DELIMITERS.into_iter().find_map(|delimiter| {
            let names = split(header, delimiter).ok()?;
            let find = |wanted| {
                let mut found = names.iter().enumerate().filter(|(_, name)| normalize(name) == normalize(wanted));
                found.next().filter(|_| found.next().is_none()).map(|(index, _)| index)
            };
            let indexes: Vec<_> = HEADER.split(',').map(find).collect::<Option<_>>()?;
            Some(Self { delimiter, width: names.len(), indexes: indexes.try_into().ok()? })
        })
    }

    /// Returns the fields of a line in the order of [`HEADER`].
    pub(super) fn fields(&self, line: &str) -> Result<[String; COLUMNS], Fault> {
        let mut fields = split(line, self.delimiter)?;
        if fields.len() != self.width {
            return Err(Fault::ColumnCount { found: fields.len() });
        }
        Ok(self.indexes.map(|index| fields.get_mut(index).map(std::mem::take).unwrap_or_default()))
    }
}

/// Returns whether a line above the header has too few values to be an event.
pub(super) fn is_title(line: &[u8]) -> bool {
    line.split(|byte| DELIMITERS.contains(byte)).filter(|cell| !cell.is_empty()).count() <= COLUMNS / 2
}

/// Splits a line into fields. Each line is parsed separately, so an unclosed quote cannot swallow the following lines.
fn split(line: &str, delimiter: u8) -> Result<Vec<String>, Fault> {
    if !line.matches('"').count().is_multiple_of(2) {
        return Err(Fault::OpenQuote);
    }
    let mut reader = csv::ReaderBuilder::new()
        .has_headers(false)
        .delimiter(delimiter)
        .flexible(true)
        .buffer_capacity(line.len().max(64))
        .from_reader(line.as_bytes());
    let mut record = csv::StringRecord::new();
    // Reading from memory cannot cause an I/O error, so any error means that the line is not a CSV row.
    match reader.read_record(&mut record) {
        Ok(_) => Ok(record.iter().map(|field| field.trim().to_owned()).collect()),
        Err(_) => Err(Fault::ColumnCount { found: 0 }),
    }
}
