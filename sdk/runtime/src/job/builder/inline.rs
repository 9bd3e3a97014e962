//! A job's transforms as one function of a record, which runs on the thread that parses and encodes that record.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use crate::connector::{BlockEncoder, BlockFormat, EncodedBlock, erased::AnyBlockFormat};

type Call<I, O> = dyn Fn(I, &mut dyn FnMut(O) -> bool) -> bool + Send + Sync;

/// Passes on the outputs of an input. It returns `false` after any failure, which the ordinary steps then handle.
pub(super) struct Inline<I, O>(Arc<Call<I, O>>);

impl<I: 'static, O: 'static> Inline<I, O> {
    pub(super) fn new(first: impl Fn(I) -> Option<O> + Send + Sync + 'static) -> Self {
        Self(Arc::new(move |input, emit| first(input).is_some_and(emit)))
    }

    pub(super) fn then<N, E>(&self, next: Arc<impl Fn(O) -> Result<N, E> + Send + Sync + 'static>) -> Inline<I, N::Item>
    where
        N: IntoIterator<Item: 'static>,
    {
        let first = self.0.clone();
        Inline(Arc::new(move |input, emit| {
            first(input, &mut |value| next(value).is_ok_and(|outputs| outputs.into_iter().all(&mut *emit)))
        }))
    }

    /// A format for the inputs, given one for the outputs.
    pub(super) fn into_format(self, of_outputs: BlockFormat<O>) -> AnyBlockFormat {
        let of_inputs: BlockFormat<I> = Arc::new(move |records| {
            Some(Box::new(Transforming { transform: self.0.clone(), outputs: of_outputs(records)? }))
        });
        Arc::new(of_inputs)
    }
}

struct Transforming<I, O> {
    transform: Arc<Call<I, O>>,
    outputs: Box<dyn BlockEncoder<O>>,
}

impl<I, O> BlockEncoder<I> for Transforming<I, O> {
    fn push(&mut self, input: I) -> bool {
        // The ordinary steps repeat a panic, and name its input.
        catch_unwind(AssertUnwindSafe(|| (self.transform)(input, &mut |output| self.outputs.push(output))))
            .unwrap_or(false)
    }

    fn finish(self: Box<Self>) -> Option<EncodedBlock> {
        self.outputs.finish()
    }
}
