//! Detects the format of files and objects from their first bytes, if their names do not show it.

use std::{
    collections::BTreeMap,
    fs::File,
    io::Read,
    path::{Path, PathBuf},
};

use anyhow::Result;

use crate::{
    kinds::{Content, Kind},
    plan::is_url,
};

const TEXT_BYTES: u64 = 64 * 1024;

pub(crate) struct Listed {
    /// The file's path relative to the listed directory.
    pub(crate) name: String,
    pub(crate) file: PathBuf,
    pub(crate) content: Content,
}

/// Classifies the files below `root`. `objects` caches their formats between runs, so that each object is fetched once.
pub(crate) async fn classify(
    root: &Path,
    files: Vec<(String, PathBuf)>,
    objects: &mut BTreeMap<PathBuf, Kind>,
) -> Result<Vec<Listed>> {
    let known: BTreeMap<_, _> = objects.extract_if(.., |url, _| url.starts_with(root)).collect();
    let mut listed = Vec::new();
    let mut unknown = Vec::new();
    for (name, file) in files {
        match Content::by_name(&name).or_else(|| known.get(&file).copied().map(Content::Records)) {
            Some(content) => listed.push(Listed { name, file, content }),
            None if is_url(&file) => unknown.push((name, file)),
            None => listed.push(Listed { content: content_of(&name, File::open(&file).ok()), name, file }),
        }
    }
    #[cfg(feature = "s3")]
    if !unknown.is_empty() {
        listed.extend(request(root, unknown).await?);
    }
    let has_indented_records = listed.iter().any(|one| one.content == Content::Indented { has_several: true });
    for Listed { name, file, content } in &mut listed {
        if let Content::Indented { .. } = content {
            *content = if has_indented_records { Content::Records(Kind::Json) } else { Content::Unclear };
        }
        if let Content::Records(kind) = content
            && is_url(file)
            && Content::by_name(name).is_none()
        {
            objects.insert(file.clone(), *kind);
        }
    }
    Ok(listed)
}

#[cfg(feature = "s3")]
async fn request(root: &Path, objects: Vec<(String, PathBuf)>) -> Result<Vec<Listed>> {
    use futures_util::{StreamExt as _, stream};

    /// Enough for the first block of a zstd file.
    const REQUEST_BYTES: u64 = 132 * 1024;
    const REQUESTS_AT_ONCE: usize = 32;
    const PROGRESS_OBJECTS: usize = 5000;

    let bucket = &crate::bucket::Bucket::open(root).await?;
    let total = objects.len();
    let requests = stream::iter((1_usize..).zip(objects)).map(|(number, (name, file))| async move {
        if number.is_multiple_of(PROGRESS_OBJECTS) {
            eprintln!("checking the format of object {number} of {total}");
        }
        let start = bucket.first_bytes(&file, REQUEST_BYTES).await;
        Listed { content: content_of(&name, start.as_deref()), name, file }
    });
    Ok(requests.buffered(REQUESTS_AT_ONCE).collect().await)
}

fn content_of(name: &str, bytes: Option<impl Read>) -> Content {
    match bytes.and_then(decompressed_start) {
        Some(start) => Content::by_start(name, &start),
        None => Content::Unreadable,
    }
}

fn decompressed_start(mut bytes: impl Read) -> Option<Vec<u8>> {
    let mut magic = Vec::new();
    bytes.by_ref().take(4).read_to_end(&mut magic).ok()?;
    let whole = magic.as_slice().chain(bytes);
    let text: Box<dyn Read> = match magic.as_slice() {
        [0x1f, 0x8b, ..] => Box::new(flate2::read::MultiGzDecoder::new(whole)),
        #[cfg(feature = "zstd")]
        [0x28, 0xb5, 0x2f, 0xfd] => Box::new(zstd::Decoder::new(whole).ok()?),
        #[cfg(not(feature = "zstd"))]
        [0x28, 0xb5, 0x2f, 0xfd] => return None,
        _ => Box::new(whole),
    };
    let mut start = Vec::new();
    // Only the start of an object is fetched, so its decompression can end in an error. Keep the bytes before that.
    let read = text.take(TEXT_BYTES).read_to_end(&mut start);
    (read.is_ok() || !start.is_empty()).then_some(start)
}
