//! Converts records to Arrow on the threads that read them. The content of each block is a `RecordBatch`.

use std::sync::Arc;

use arrow_schema::SchemaRef;
use ratified_runtime::spi::{BlockEncoder, BlockFormat, EncodedBlock};
use serde::Serialize;

use super::{BatchBuilder, conform};

/// Converts by the rules of `declared`, and then to the types that the files have.
pub(crate) fn format<R: Serialize>(declared: SchemaRef, stored: SchemaRef) -> BlockFormat<R> {
    Arc::new(move |records| {
        let builder = BatchBuilder::new(&declared, records, None).ok()?;
        Some(Box::new(ArrowBlock { builder, stored: stored.clone() }))
    })
}

struct ArrowBlock {
    builder: BatchBuilder,
    stored: SchemaRef,
}

impl<R: Serialize> BlockEncoder<R> for ArrowBlock {
    fn push(&mut self, record: R) -> bool {
        self.builder.push(&record).is_ok()
    }

    fn finish(self: Box<Self>) -> Option<EncodedBlock> {
        let batch = conform(self.builder.finish().ok()?, &self.stored).ok()?;
        Some(EncodedBlock::new(batch.num_rows(), batch))
    }
}
