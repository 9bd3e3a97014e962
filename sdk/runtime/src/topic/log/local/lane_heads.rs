//! The last position of each lane, kept beside a file for everything before it: nobody reads a log from its beginning.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
};

use ratified_topic::{LaneName, Position};

pub(super) type LaneHeads = BTreeMap<LaneName, Position>;

/// Writes them whole. They can be found out again: nothing is synced.
pub(super) fn write(path: &Path, heads: &LaneHeads) -> io::Result<()> {
    let mut text = String::new();
    for (lane, at) in heads {
        let _ = writeln!(text, "{at} {lane}");
    }
    let other = path.with_extension("heads.new");
    let mut file = File::create(&other)?;
    file.write_all(format!("{:08x}\n{text}", crc32fast::hash(text.as_bytes())).as_bytes())?;
    fs::rename(other, path)
}

/// `None`: there are none, or not whole.
pub(super) fn read(path: &Path) -> Option<LaneHeads> {
    let text = fs::read_to_string(path).ok()?;
    let (checksum, lines) = text.split_once('\n')?;
    if u32::from_str_radix(checksum, 16).ok()? != crc32fast::hash(lines.as_bytes()) {
        return None;
    }
    let head = |line: &str| {
        let (at, lane) = line.split_once(' ')?;
        Some((lane.parse().ok()?, Position::new(at.parse().ok()?)))
    };
    lines.lines().map(head).collect()
}
