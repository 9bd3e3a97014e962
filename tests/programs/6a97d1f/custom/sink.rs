//! A sink of text files that overrides every flag, and its contract test.

use std::{
    fs,
    io::{self, ErrorKind::NotFound, Write},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use async_trait::async_trait;
use ratified::{
    CheckpointHint, ClientName, Committed, Place, RecordSize, SinkCommitter, SinkError, SinkWriter, TwoPhaseSink,
    TxnContext, TxnId,
    author::{lost, sync_dir},
    testkit::{HarnessError, Medium, SinkHarness},
};

/// What the runtime did with a sink.
#[derive(Default)]
pub struct Calls {
    pub undone: AtomicUsize,
    /// Transactions that began while an earlier one was still staged.
    pub overlapping: AtomicUsize,
}

#[derive(Clone, Default)]
pub struct TextSink {
    pub dir: PathBuf,
    pub is_ordered: bool,
    pub reads_earlier_commits: bool,
    /// A line that the sink rejects.
    pub forbidden: Option<&'static str>,
    pub commit_delay: Duration,
    pub calls: Arc<Calls>,
}

impl TextSink {
    pub fn new(dir: impl AsRef<Path>) -> io::Result<Self> {
        fs::create_dir_all(&dir)?;
        Ok(Self { dir: dir.as_ref().to_owned(), ..Self::default() })
    }

    /// The published lines.
    pub fn numbers(&self) -> Result<Vec<u64>, HarnessError> {
        let mut text = String::new();
        for name in self.file_names()?.iter().filter(|name| name.ends_with(".txt")) {
            text += &fs::read_to_string(self.dir.join(name))?;
        }
        Ok(text.lines().map(str::parse).collect::<Result<_, _>>()?)
    }

    fn path(&self, txn: &TxnContext, extension: &str) -> PathBuf {
        self.dir.join(format!("{}.{}.{extension}", txn.txn_id, txn.client))
    }

    fn sync(&self) -> Result<(), SinkError> {
        sync_dir(&self.dir).map_err(SinkError::rejected)
    }

    fn file_names(&self) -> io::Result<Vec<String>> {
        let names = fs::read_dir(&self.dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into()));
        let mut names = names.collect::<io::Result<Vec<String>>>()?;
        names.sort();
        Ok(names)
    }
}

#[async_trait]
impl TwoPhaseSink for TextSink {
    type Record = String;
    type Handle = ();
    type Writer = Writer;
    type Committer = Self;

    fn places(&self) -> Vec<Place> {
        vec![Place::directory(&self.dir)]
    }

    fn is_ordered(&self) -> bool {
        self.is_ordered
    }

    fn checkpoint_hint(&self) -> CheckpointHint {
        CheckpointHint::default().records(4).bytes(1 << 20).interval(Duration::from_secs(600))
    }

    fn record_size(&self, line: &String) -> Option<RecordSize> {
        Some(RecordSize::new(1, line.len()))
    }

    async fn writer(&self) -> Result<Writer, SinkError> {
        Ok(Writer { sink: self.clone(), text: String::new(), before_last_write: 0 })
    }

    async fn committer(&self) -> Result<Self, SinkError> {
        Ok(self.clone())
    }
}

pub struct Writer {
    sink: TextSink,
    text: String,
    before_last_write: usize,
}

#[async_trait]
impl SinkWriter for Writer {
    type Record = String;
    type Handle = ();

    async fn begin(&mut self, txn: &TxnContext) -> Result<(), SinkError> {
        let staged = self.sink.list_staged(&txn.client).await?;
        self.sink.calls.overlapping.fetch_add(usize::from(!staged.is_empty()), SeqCst);
        self.text.clear();
        Ok(())
    }

    async fn write(&mut self, txn: &TxnContext, handle: &mut (), mut lines: Vec<String>) -> Result<(), SinkError> {
        self.write_borrowed(txn, handle, &mut lines).await
    }

    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        handle: &mut (),
        lines: &mut Vec<String>,
    ) -> Result<(), SinkError> {
        self.try_write(txn, handle, lines).await?
    }

    async fn try_write(
        &mut self,
        _: &TxnContext,
        _: &mut (),
        lines: &mut Vec<String>,
    ) -> Result<Result<(), SinkError>, SinkError> {
        if let Some(index) = lines.iter().position(|line| Some(line.as_str()) == self.sink.forbidden) {
            return Ok(Err(SinkError::invalid_record("the line is forbidden").at_record(index)));
        }
        self.before_last_write = self.text.len();
        self.text.extend(lines.iter().flat_map(|line| [line, "\n"]));
        Ok(Ok(()))
    }

    fn can_undo(&self) -> bool {
        true
    }

    async fn undo_write(&mut self, _: &TxnContext, _: &mut ()) -> Result<(), SinkError> {
        self.sink.calls.undone.fetch_add(1, SeqCst);
        self.text.truncate(self.before_last_write);
        Ok(())
    }

    fn reads_earlier_commits(&self) -> bool {
        self.sink.reads_earlier_commits
    }

    fn is_full(&self) -> bool {
        self.text.len() > 1 << 30
    }

    async fn pre_commit(&mut self, txn: &TxnContext, _: &mut ()) -> Result<(), SinkError> {
        let mut file = fs::File::create(self.sink.path(txn, "staged"))?;
        file.write_all(self.text.as_bytes())?;
        file.sync_all()?;
        self.sink.sync()
    }
}

#[async_trait]
impl SinkCommitter for TextSink {
    type Handle = ();

    async fn commit(&self, txn: &TxnContext, _: &()) -> Result<Committed, SinkError> {
        tokio::time::sleep(self.commit_delay).await;
        let published = self.path(txn, "txt");
        let result = match fs::rename(self.path(txn, "staged"), &published) {
            Ok(()) => Committed::Now,
            Err(error) if error.kind() != NotFound => return Err(error.into()),
            Err(_) if published.try_exists()? => Committed::Already,
            Err(_) => return Err(lost(&published.display())),
        };
        self.sync()?;
        Ok(result)
    }

    async fn abort(&self, txn: &TxnContext, _: Option<&()>) -> Result<(), SinkError> {
        match fs::remove_file(self.path(txn, "staged")) {
            Err(error) if error.kind() != NotFound => Err(error.into()),
            _ => self.sync(),
        }
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        let suffix = format!(".{client}.staged");
        Ok(self.file_names()?.iter().filter_map(|name| name.strip_suffix(&suffix)?.parse().ok()).collect())
    }
}

pub struct Harness;

#[async_trait]
impl SinkHarness for Harness {
    type Sink = TextSink;
    type Location = tempfile::TempDir;

    async fn fresh(&self) -> Result<Self::Location, HarnessError> {
        Ok(tempfile::tempdir()?)
    }

    async fn instance(&self, at: &Self::Location) -> Result<TextSink, HarnessError> {
        Ok(TextSink::new(at)?)
    }

    fn record(&self, number: u64) -> String {
        number.to_string()
    }

    async fn visible(&self, at: &Self::Location) -> Result<Vec<u64>, HarnessError> {
        TextSink::new(at)?.numbers()
    }

    async fn break_medium(&self, _: &Self::Location) -> Result<Medium, HarnessError> {
        Ok(Medium::Unbreakable)
    }

    fn large_records(&self) -> u64 {
        1000
    }
}
