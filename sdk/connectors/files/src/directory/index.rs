//! Keeps the finished files that do not fit in a position, as a chain of *pages*. The position holds the newest page.
//!
//! Pages are immutable and named by their hash. Only those that a committed position leads to count, so neither an
//! aborted checkpoint nor a fenced instance can affect them.
//!
//! Small pages are merged into larger ones, so that a start reads few. The small ones stay, because a restored
//! destination may return to them.

use std::{
    collections::{HashMap, HashSet},
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use ratified_runtime::{
    Cause,
    author::sync_dir,
    spi::{VersionUpTo, check_local, create_private_dir, is_durable},
};

use super::{
    Result,
    listing::Selection,
    pages::StoredPages,
    position::{DirectoryPosition, Entry, Page, StoredPage, hash},
    settings::Settings,
};
use crate::{FileSourceError, records::thread::FileThread};

/// Keeps a position below 12 KiB.
const PAGE_FILES: usize = 96;
/// The sizes, in entries, to which pages are merged. The largest page has about 700 kB.
const MERGED_FILES: [usize; 2] = [8 * PAGE_FILES, MAX_PAGE_FILES];
const MAX_PAGE_FILES: usize = 64 * PAGE_FILES;

#[derive(Debug)]
pub(crate) struct Index {
    dir: PathBuf,
    /// The job's state store. If set, it takes the new pages, and `dir` is only read, for those of earlier runs.
    stored: Option<Arc<StoredPages>>,
    /// The state store of earlier runs, for a job that has left it. Its pages are copied to `dir` when they are read.
    earlier: Option<Arc<StoredPages>>,
}

impl Index {
    pub(super) fn of(settings: &Settings, selection: &Selection) -> Self {
        Self {
            dir: settings.index_dir.clone().unwrap_or_else(|| Self::beside(selection)),
            stored: settings.pages.clone(),
            earlier: settings.earlier_pages.clone(),
        }
    }

    /// The default directory.
    pub(crate) fn beside(selection: &Selection) -> PathBuf {
        selection.root.join(".ratified")
    }

    /// Fails if a job without a state directory would lose the index with its host. `index_storage` is set if the job
    /// keeps its state in the destination, or if it reads a bucket and has no `index_dir` (`lacks_index_dir`).
    pub(super) fn check_durable(&self, settings: &Settings) -> Result<()> {
        let Some(storage) = settings.index_storage().filter(|_| self.stored.is_none()) else { return Ok(()) };
        if settings.lacks_index_dir() {
            let why = "this destination cannot keep it; set .state_store, .state_dir or the source's index_dir";
            return Err(FileSourceError::Index { path: settings.path.clone(), why: why.to_owned() });
        }
        if is_durable(&self.dir, &storage.durable_dirs) {
            return Ok(());
        }
        let why = "this destination cannot keep it. Set .state_store to a bucket or a PostgreSQL database. If every \
            host that runs the job can write to this directory, declare it with .durable_dir";
        Err(FileSourceError::Index { path: self.dir.clone(), why: why.to_owned() })
    }

    /// The latest entry of every file, by the hash of its name.
    pub(super) fn load(&self, latest: &Page) -> Result<HashMap<u128, Entry>> {
        let mut files = HashMap::new();
        let mut page = StoredPage::from(latest.clone());
        loop {
            for entry in page.files {
                files.entry(entry.name).or_insert(entry);
            }
            let Some(previous) = page.previous else { return Ok(files) };
            page = self.page(previous)?;
        }
    }

    fn page(&self, id: u128) -> Result<StoredPage> {
        self.read(id).map_err(|error| FileSourceError::Index {
            path: self.path(id),
            why: match &self.stored {
                Some(stored) => format!(
                    "{error}, and the state store lacks {}; restore it, or configure the state_store, state_dir or \
                     index_dir that earlier runs used",
                    stored.name(id)
                ),
                None => format!("{error}; restore it, or set index_dir to the directory that earlier runs used"),
            },
        })
    }

    /// Writes a full page, merged with earlier small pages once they fill a larger one. Returns the next, empty page.
    fn flush(&self, full: &Page) -> Result<Page> {
        let mut files = Vec::from(full.files.clone());
        let mut previous = full.previous;
        for size in MERGED_FILES {
            let mut older = Vec::new();
            let mut next = previous;
            while let Some(page) = next.map(|id| self.page(id)).transpose()?.filter(|page| page.files.len() < size) {
                older.extend(page.files);
                next = page.previous;
            }
            if files.len() + older.len() < size {
                break;
            }
            files.append(&mut older);
            previous = next;
        }
        // The first entry of each name is its newest.
        let mut names = HashSet::new();
        files.retain(|entry| names.insert(entry.name));
        for files in files.rchunks(MAX_PAGE_FILES) {
            let page = StoredPage { version: VersionUpTo::LATEST, previous, files: files.to_vec() };
            previous = Some(self.write(&page).map_err(|error| FileSourceError::Index {
                path: self.dir.clone(),
                why: format!("{error}; set index_dir to a writable, persistent directory"),
            })?);
        }
        Ok(Page { previous, ..Page::default() })
    }

    /// Adds an entry. A full page is made durable first, because the next commit may refer to it.
    pub(super) fn add(&self, page: &mut Page, entry: Entry) -> Result<()> {
        if page.files.iter().any(|known| known.name == entry.name) {
            page.files = page.files.iter().filter(|known| known.name != entry.name).collect::<Vec<_>>().into();
        }
        if page.files.iter().count() >= PAGE_FILES {
            *page = self.flush(page)?;
        }
        page.version = VersionUpTo::LATEST;
        page.files = page.files.clone().with(entry);
        Ok(())
    }

    fn path(&self, id: u128) -> PathBuf {
        // The dot hides it from sources, wherever the index is.
        self.dir.join(format!(".{id:032x}"))
    }

    fn read(&self, id: u128) -> io::Result<StoredPage> {
        if let Some(content) = self.stored.as_ref().and_then(|stored| stored.get(id)) {
            return Ok(serde_json::from_slice(&content)?);
        }
        if let Some(content) = self.earlier.as_ref().and_then(|earlier| earlier.get(id))
            && !self.path(id).exists()
        {
            self.write_file(id, &content)?;
        }
        let content = fs::read(self.path(id))?;
        if hash(&content) != id {
            return Err(io::Error::other("its checksum differs"));
        }
        if let Some(stored) = &self.stored {
            stored.add(id, &content);
        }
        Ok(serde_json::from_slice(&content)?)
    }

    fn write(&self, page: &StoredPage) -> io::Result<u128> {
        let content = serde_json::to_vec(page)?;
        let id = hash(&content);
        match &self.stored {
            Some(stored) => stored.add(id, &content),
            None => self.write_file(id, &content)?,
        }
        Ok(id)
    }

    fn write_file(&self, id: u128, content: &[u8]) -> io::Result<()> {
        check_local(&self.dir)?;
        let dir = std::path::absolute(&self.dir)?;
        let missing = dir.ancestors().take_while(|dir| !dir.exists()).count();
        create_private_dir(&dir)?;
        let mut file = tempfile::Builder::new().make_in(&dir, |path: &Path| fs::File::create_new(path))?;
        file.write_all(content)?;
        file.as_file().sync_all()?;
        file.persist(self.path(id))?;
        // Syncs the directory, and the parent of each one that this call or a crashed process may have created.
        dir.ancestors().take(missing.max(1) + 1).try_for_each(sync_dir).map_err(io::Error::other)
    }
}

impl Settings {
    pub(crate) async fn fetch_pages(&self, position: &DirectoryPosition) -> Result<(), Cause> {
        let Some(newest) = position.finished.previous else { return Ok(()) };
        match (&self.pages, &self.earlier_pages) {
            (Some(pages), _) => pages.fetch(newest).await,
            (None, Some(earlier)) if !self.has_index(position).await => {
                // A permanent error is dropped, because `Index::load` then names the missing page and the remedy.
                earlier.fetch(newest).await.or_else(|error| if error.is_temporary() { Err(error) } else { Ok(()) })
            }
            _ => Ok(()),
        }
    }

    async fn has_index(&self, position: &DirectoryPosition) -> bool {
        let settings = self.clone();
        let latest = position.finished.clone();
        let load = move || Index::of(&settings, &Selection::of(&settings)?).load(&latest).map(drop);
        FileThread::default().run(load).await.is_ok()
    }

    /// Makes the new pages durable, which must precede the commit of a position that refers to them. `reader` is the
    /// open reader's position. Pages that it does not lead to may leave memory, and the next seek fetches them again.
    pub(crate) async fn save_pages(&self, reader: Option<&DirectoryPosition>) -> Result<(), Cause> {
        let Some(pages) = &self.pages else { return Ok(()) };
        pages.save(reader.and_then(|position| position.finished.previous)).await
    }
}
