//! An Iceberg catalog whose tables can be saved and registered again.

use std::{
    fs::{self, File},
    path::Path,
};

use ratified_servers::IcebergCatalog;
use ratified_tests::process::copy_dir;
use serde_json::{Value, json};

use crate::{job::files, process::http};

/// Iceberg's metadata and manifests hold absolute paths, so every scenario uses this directory, one at a time.
pub(crate) const WAREHOUSE: &str = "/tmp/ratified-compat-iceberg";

pub(crate) struct Iceberg {
    pub(crate) catalog: IcebergCatalog,
    _lock: File,
}

impl Iceberg {
    pub(crate) fn start() -> Self {
        fs::create_dir_all(WAREHOUSE).unwrap();
        let lock = File::open(WAREHOUSE).unwrap();
        lock.lock().unwrap();
        remove_tables();
        Self { catalog: IcebergCatalog::apache(), _lock: lock }
    }

    pub(crate) async fn load(&self, path: &Path) {
        copy_dir(path, Path::new(WAREHOUSE));
        self.post("namespaces", json!({"namespace": ["compat"]})).await;
        let dirs = fs::read_dir(WAREHOUSE).unwrap().map(Result::unwrap);
        for table in dirs.filter(|dir| dir.path().join("metadata").exists()) {
            let mut versions = files(&table.path().join("metadata")).into_iter();
            let newest = versions.rfind(|file| file.to_string_lossy().ends_with(".metadata.json")).unwrap();
            let name = table.file_name().into_string().unwrap();
            let location = format!("file://{}", newest.display());
            self.post("namespaces/compat/register", json!({"name": name, "metadata-location": location})).await;
        }
    }

    async fn post(&self, path: &str, body: Value) {
        let response = http().post(format!("{}/v1/{path}", self.catalog.url())).json(&body).send().await.unwrap();
        assert!(response.status().is_success(), "{path}: {:?}", response.text().await);
    }
}

impl Drop for Iceberg {
    fn drop(&mut self) {
        remove_tables();
    }
}

fn remove_tables() {
    for table in fs::read_dir(WAREHOUSE).unwrap() {
        fs::remove_dir_all(table.unwrap().path()).unwrap();
    }
}
