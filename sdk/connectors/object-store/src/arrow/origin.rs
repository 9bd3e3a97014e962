//! Marks the columns of a Parquet source whose Arrow type does not say all that a sink needs to know.

use arrow_schema::Field;

pub(super) const KEY: &str = "ratified.origin";

/// Where a column comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// A `name=value` directory. Its text fills a column of any type.
    Partition,
    /// The same, in the part of the path that the program spelled out. A sink that lacks the column leaves it out.
    ParentDirectory,
    /// A timestamp that does not say whether it has a zone.
    Int96,
}

impl Origin {
    const fn name(self) -> &'static str {
        match self {
            Self::Partition => "partition",
            Self::ParentDirectory => "parent",
            Self::Int96 => "int96",
        }
    }

    /// `None` for an ordinary column.
    #[inline]
    pub fn of(field: &Field) -> Option<Self> {
        let name = field.metadata().get(KEY)?;
        [Self::Partition, Self::ParentDirectory, Self::Int96].into_iter().find(|origin| origin.name() == name)
    }

    pub(crate) fn mark(self, mut field: Field) -> Field {
        field.metadata_mut().insert(KEY.to_owned(), self.name().to_owned());
        field
    }
}
