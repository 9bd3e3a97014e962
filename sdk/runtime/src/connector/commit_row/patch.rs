//! The difference between two byte strings that differ in a few short places.
//!
//! A general delta format spends more on its frame than a commit has to say. A patch is only a list of edits, and what
//! follows the last one is kept. Numbers are LEB128:
//!
//! ```text
//! edit   kept  added * 2 + 1  removed  the added bytes
//!        kept  added * 2               the added bytes, which replace as many
//! ```

/// An edit ends where this many bytes agree again.
const AGREEMENT: usize = 4;
/// The search for the end of an edit takes quadratic time, so a longer one gives no patch.
const MAX_EDIT: usize = 256;

/// `None` if the patch would exceed `limit` bytes.
pub(super) fn between(mut old: &[u8], mut new: &[u8], limit: usize) -> Option<Vec<u8>> {
    let mut patch = Vec::new();
    while old != new {
        let kept = old.iter().zip(new).take_while(|(old, new)| old == new).count();
        old = old.get(kept..)?;
        new = new.get(kept..)?;
        let (removed, added) = shortest_edit(old, new)?;
        push_number(&mut patch, kept);
        push_number(&mut patch, added * 2 + usize::from(removed != added));
        if removed != added {
            push_number(&mut patch, removed);
        }
        patch.extend(new.split_off(..added)?);
        old = old.get(removed..)?;
        if patch.len() > limit {
            return None;
        }
    }
    Some(patch)
}

/// `None` if the patch does not fit these bytes.
pub(super) fn apply(mut old: &[u8], mut patch: &[u8]) -> Option<Vec<u8>> {
    let mut new = Vec::with_capacity(old.len() + patch.len());
    while !patch.is_empty() {
        new.extend(old.split_off(..take_number(&mut patch)?)?);
        let header = take_number(&mut patch)?;
        let added = header / 2;
        let removed = if header % 2 == 1 { take_number(&mut patch)? } else { added };
        new.extend(patch.split_off(..added)?);
        old = old.get(removed..)?;
    }
    new.extend(old);
    Some(new)
}

/// How many bytes to skip in each, until they agree or both end. Of equally long edits, the most even one wins.
fn shortest_edit(old: &[u8], new: &[u8]) -> Option<(usize, usize)> {
    let agrees = |&(removed, added): &(usize, usize)| match old.get(removed..).zip(new.get(added..)) {
        Some((old, new)) => old.iter().take(AGREEMENT).eq(new.iter().take(AGREEMENT)),
        None => false,
    };
    let of_length = |longer| (0..=longer).rev().flat_map(move |shorter| [(longer, shorter), (shorter, longer)]);
    (1..=MAX_EDIT).flat_map(of_length).find(agrees)
}

fn push_number(patch: &mut Vec<u8>, mut number: usize) {
    while number >= 0x80 {
        patch.push(number as u8 | 0x80);
        number >>= 7;
    }
    patch.push(number as u8);
}

fn take_number(patch: &mut &[u8]) -> Option<usize> {
    let mut number = 0;
    for shift in [0, 7, 14, 21] {
        let byte = *patch.split_off_first()?;
        number |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}
