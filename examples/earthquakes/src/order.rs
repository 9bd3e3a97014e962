//! The checks that depend on earlier lines: ids must be unique, and times must ascend.

use std::collections::HashMap;

use super::{event::Event, reject::Fault};

/// The ids and the latest time of the accepted events. Rejected lines are not recorded, so their times cannot get later
/// lines rejected.
#[derive(Debug, Default)]
pub struct Order {
    last_ms: Option<i64>,
    /// The line number of each id. The limit behind [`super::CatalogueError::TooManyLines`] bounds its size.
    seen: HashMap<String, u64>,
}

impl Order {
    /// Accepts an event if its id is new and its time is later than that of every accepted event.
    ///
    /// # Errors
    /// [`Fault::DuplicateId`], [`Fault::TimeGoesBack`].
    pub fn admit(&mut self, line: u64, event: &Event) -> Result<(), Fault> {
        if let Some(first_line) = self.seen.get(&event.id) {
            return Err(Fault::DuplicateId { id: event.id.clone(), first_line: *first_line });
        }
        if let Some(previous_ms) = self.last_ms.filter(|last| event.time_ms <= *last) {
            return Err(Fault::TimeGoesBack { time_ms: event.time_ms, previous_ms });
        }
        self.last_ms = Some(event.time_ms);
        self.seen.insert(event.id.clone(), line);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(time_ms: i64, id: &str) -> Event {
        let line = format!("{time_ms},{id},1,ml,0,0,0,x,reviewed,us,1");
        Event::parse(line.as_bytes()).unwrap()
    }

    #[test]
    fn ids_must_be_unique_and_times_must_ascend() {
        let mut order = Order::default();
        assert_eq!(order.admit(2, &event(100, "a")), Ok(()));
        let duplicate = Fault::DuplicateId { id: "a".into(), first_line: 2 };
        assert_eq!(order.admit(3, &event(200, "a")), Err(duplicate));
        let too_early = |time_ms| Fault::TimeGoesBack { time_ms, previous_ms: 100 };
        assert_eq!(order.admit(4, &event(99, "b")), Err(too_early(99)));
        assert_eq!(order.admit(5, &event(100, "b")), Err(too_early(100)));
        assert_eq!(order.admit(6, &event(101, "b")), Ok(()), "a refused line leaves no trace");
    }
}
