//! Frees many records on another thread. The sink's server would otherwise be idle while the writer frees them.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Fewer records take less time to free than to hand over.
const MIN_RECORDS: usize = 2048;

pub(super) fn drop_elsewhere(count: usize, records: impl Send + 'static) {
    if count >= MIN_RECORDS
        && let Ok(runtime) = Handle::try_current()
        && runtime.runtime_flavor() != RuntimeFlavor::CurrentThread
    {
        runtime.spawn_blocking(move || drop(records));
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::mpsc::{Sender, channel},
        thread::{self, ThreadId},
    };

    use super::*;

    struct Noted(Sender<ThreadId>);

    impl Drop for Noted {
        fn drop(&mut self) {
            self.0.send(thread::current().id()).unwrap();
        }
    }

    fn is_dropped_here(count: usize) -> bool {
        let (sender, receiver) = channel();
        drop_elsewhere(count, Noted(sender));
        receiver.recv().unwrap() == thread::current().id()
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn only_many_records_go_to_another_thread() {
        assert_eq!([MIN_RECORDS - 1, MIN_RECORDS].map(is_dropped_here), [true, false]);
    }

    #[tokio::test]
    async fn a_runtime_of_one_thread_gets_no_other() {
        assert!(is_dropped_here(MIN_RECORDS));
    }
}
