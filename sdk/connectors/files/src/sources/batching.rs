//! Whether a source's records hold many rows.

pub(crate) struct Batching<T> {
    /// `Some` for a source of batches. It is `T::clone`, stored here because other sources need no `T: Clone`.
    pub(super) clone: Option<fn(&T) -> T>,
    /// The job has asked for one row per record, to find a rejected one.
    pub(super) is_split: bool,
}

impl<T> Batching<T> {
    pub(super) const NONE: Self = Self { clone: None, is_split: false };

    pub(super) fn is_batched(&self) -> bool {
        self.clone.is_some() && !self.is_split
    }
}

/// The `Source` methods that a `batching` field provides.
macro_rules! batching_methods {
    () => {
        #[inline]
        fn record_size(&self, record: &FileRecord<T>) -> Option<ratified_runtime::RecordSize> {
            self.batching.clone.and_then(|_| record.size())
        }

        fn split_records(&mut self, is_split: bool) {
            self.batching.is_split = is_split;
        }

        /// The job must keep copies instead of seeking back, because a second read may end its batches at other rows.
        fn copy_record(&self, record: &FileRecord<T>) -> Option<FileRecord<T>> {
            self.batching.clone.filter(|_| !self.batching.is_split).map(|clone| record.copy(clone))
        }
    };
}

pub(super) use batching_methods;
