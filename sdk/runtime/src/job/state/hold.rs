//! Holds: empty objects that stop jobs from deleting snapshots while a backup copies them.
//!
//! A hold is named `{expiry in Unix seconds}.hold`, optionally with more text before `.hold`.

use std::time::{Duration, SystemTime};

const SUFFIX: &str = ".hold";

pub(super) fn name(expires: SystemTime, owner: &str) -> String {
    format!("{}.{owner}{SUFFIX}", expires.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs())
}

/// `None` for an object that is not a hold.
pub(super) fn expiry(name: &str) -> Option<SystemTime> {
    let seconds = name.strip_suffix(SUFFIX)?.split('.').next()?.parse().ok()?;
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_holds_have_an_expiry() {
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(7);
        assert_eq!([expiry(&name(time, "a")), expiry("7.hold")], [Some(time); 2]);
        assert_eq!([expiry("7.1.2.00000000.state"), expiry("notes.hold")], [None; 2]);
    }
}
