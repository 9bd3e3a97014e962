//! A direct sink that implements every method.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
};

use async_trait::async_trait;
use ratified::{
    Capabilities, SinkError,
    direct::{DirectSink, Marker},
};

#[derive(Default)]
struct Contents {
    rows: Vec<u64>,
    markers: HashMap<String, String>,
}

/// Rejects 0.
#[derive(Clone)]
pub struct Table {
    name: &'static str,
    contents: Arc<Mutex<Contents>>,
}

impl Table {
    pub fn new(name: &'static str) -> Self {
        Self { name, contents: Arc::default() }
    }

    pub fn rows(&self) -> Vec<u64> {
        self.contents.lock().unwrap().rows.clone()
    }
}

#[async_trait]
impl DirectSink for Table {
    type Record = u64;
    type Transaction = Vec<u64>;

    fn destination(&self) -> String {
        format!("table {} in memory", self.name)
    }

    async fn begin(&self, _key: &str) -> Result<Vec<u64>, SinkError> {
        Ok(Vec::new())
    }

    async fn write(&self, transaction: &mut Vec<u64>, records: &[u64]) -> Result<(), SinkError> {
        if let Some(index) = records.iter().position(|record| *record == 0) {
            return Err(SinkError::invalid_record("zero").at_record(index));
        }
        transaction.extend(records);
        Ok(())
    }

    async fn flush(&self, _transaction: &mut Vec<u64>) -> Result<(), SinkError> {
        Ok(())
    }

    async fn commit(&self, transaction: Vec<u64>, marker: Marker<'_>) -> Result<(), SinkError> {
        let Marker { key, previous, value, .. } = marker;
        let mut contents = self.contents.lock().unwrap();
        if contents.markers.get(key).map(String::as_str) != previous {
            return Err(marker.conflict());
        }
        contents.markers.insert(key.to_owned(), value.to_owned());
        contents.rows.extend(transaction);
        Ok(())
    }

    async fn marker(&self, key: &str) -> Result<Option<String>, SinkError> {
        Ok(self.contents.lock().unwrap().markers.get(key).cloned())
    }

    async fn evict(&self, _key: &str) -> Result<(), SinkError> {
        Ok(())
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities::default().ordered(true)
    }
}
