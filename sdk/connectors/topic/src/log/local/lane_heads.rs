//! Caches each lane's *head*, the position of its last frame, against which the condition of an append is checked.
//!
//! Each new segment gets a `.heads` file with the heads as of its start, so that opening the log scans only the newest
//! segment. The file's first line is a CRC-32 in hex, and each further line is `<position> <lane>`.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
};

use ratified_topic_core::{LaneName, Position};

pub(super) type LaneHeads = BTreeMap<LaneName, Position>;

/// Replaces the file atomically. It is not synced, because a scan of the log can rebuild the heads.
pub(super) fn write(path: &Path, heads: &LaneHeads) -> io::Result<()> {
    let mut text = String::new();
    for (lane, at) in heads {
        let _ = writeln!(text, "{at} {lane}");
    }
    let temporary = path.with_extension("heads.new");
    let mut file = File::create(&temporary)?;
    file.write_all(format!("{:08x}\n{text}", crc32fast::hash(text.as_bytes())).as_bytes())?;
    fs::rename(temporary, path)
}

/// Reads the file. Returns `None` if it is missing or damaged.
pub(super) fn read(path: &Path) -> Option<LaneHeads> {
    let text = fs::read_to_string(path).ok()?;
    let (checksum, lines) = text.split_once('\n')?;
    if u32::from_str_radix(checksum, 16).ok()? != crc32fast::hash(lines.as_bytes()) {
        return None;
    }
    let parse_head = |line: &str| {
        let (at, lane) = line.split_once(' ')?;
        Some((lane.parse().ok()?, Position::new(at.parse().ok()?)))
    };
    lines.lines().map(parse_head).collect()
}
