//! The size of a batch, as its connector reports it.

use crate::connector::RecordSize;

#[derive(Debug, Default)]
pub(crate) struct BatchSize {
    /// A record without a reported size counts as one row.
    pub(crate) rows: u64,
    /// The memory of the records with a reported size; `None` if there are none.
    pub(crate) bytes: Option<usize>,
    /// The ascending indexes of the records that hold several rows.
    pub(crate) multi_row: Vec<usize>,
}

impl BatchSize {
    pub(crate) fn of<R>(records: &[R], size_of: impl Fn(&R) -> Option<RecordSize>) -> Self {
        let mut total = Self::default();
        for (index, record) in records.iter().enumerate() {
            match size_of(record) {
                Some(size) => total.add(index, size),
                None => total.rows += 1,
            }
        }
        total
    }

    fn add(&mut self, index: usize, size: RecordSize) {
        self.rows += size.rows;
        *self.bytes.get_or_insert(0) += size.bytes;
        if size.rows > 1 {
            self.multi_row.push(index);
        }
    }
}
