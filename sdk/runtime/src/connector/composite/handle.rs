//! The handle of a composite, which holds the handle of each member.

use std::{borrow::Cow, fmt};

use ratified_protocol::MAX_PAYLOAD_BYTES;
use serde::{Deserialize, Serialize, Serializer, de::DeserializeOwned, ser::Error as _};
use serde_json::value::RawValue;
use thiserror::Error;

use super::names::MemberName;
use crate::{
    connector::{
        author::Version,
        erased::{AnyHandle, Handle},
    },
    error::SinkError,
};

/// The maximum encoded size of all members' handles, in bytes. The source position shares the same payload.
pub const MAX_HANDLE_BYTES: usize = MAX_PAYLOAD_BYTES - 1024;

/// The members' handles, by name.
#[derive(Clone, PartialEq, Deserialize)]
#[serde(try_from = "Wire")]
pub struct CompositeHandle {
    pub(super) members: Vec<(MemberName, MemberHandle)>,
}

impl CompositeHandle {
    /// The names of the members that take part in the transaction.
    pub fn member_names(&self) -> Vec<MemberName> {
        self.members.iter().map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn get(&self, name: &MemberName) -> Option<&MemberHandle> {
        self.members.iter().find(|(known, _)| known == name).map(|(_, handle)| handle)
    }

    pub(super) fn check_size(&self) -> Result<(), SinkError> {
        let mut sizes = Vec::with_capacity(self.members.len());
        for (name, handle) in &self.members {
            let encoded = handle.encode().map_err(|error| undecodable(name, &error))?;
            sizes.push((name, encoded.get().len()));
        }
        let bytes = serde_json::to_vec(self).map_err(SinkError::rejected)?.len();
        if bytes <= MAX_HANDLE_BYTES {
            return Ok(());
        }
        let each: Vec<_> = sizes.iter().map(|(name, bytes)| format!("{name} {bytes}")).collect();
        let each = each.join(", ");
        Err(SinkError::rejected(format!(
            "the members' handles have {bytes} bytes together, over the limit of {MAX_HANDLE_BYTES} ({each}): \
             take checkpoints more often, or let a member write fewer files"
        )))
    }
}

impl fmt::Debug for CompositeHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CompositeHandle").field("members", &self.member_names()).finish_non_exhaustive()
    }
}

/// One member's handle: either the value that its sink created, or the JSON that was read from storage.
#[derive(Clone)]
pub(super) enum MemberHandle {
    Live(Handle),
    Encoded(Box<RawValue>),
}

impl MemberHandle {
    fn encode(&self) -> serde_json::Result<Cow<'_, RawValue>> {
        match self {
            Self::Live(handle) => handle.as_dyn().to_json().map(Cow::Owned),
            Self::Encoded(raw) => Ok(Cow::Borrowed(raw)),
        }
    }
}

impl PartialEq for MemberHandle {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Live(one), Self::Live(other)) => one == other,
            (Self::Live(live), Self::Encoded(raw)) | (Self::Encoded(raw), Self::Live(live)) => {
                live.as_dyn().decode_like(raw.get().as_bytes()).is_ok_and(|read| read == *live)
            }
            (Self::Encoded(one), Self::Encoded(other)) => one.get() == other.get(),
        }
    }
}

/// The handle type of a member's sink. All composites share [`CompositeHandle`], so a member can receive any other.
#[derive(Clone, Copy)]
pub(super) struct HandleType {
    matches: fn(&Handle) -> bool,
    decode: fn(&[u8]) -> serde_json::Result<Handle>,
}

impl HandleType {
    pub(super) fn of<H: AnyHandle + DeserializeOwned>() -> Self {
        Self { matches: Handle::is::<H>, decode: Handle::decode::<H> }
    }

    pub(super) fn resolve(self, handle: &MemberHandle) -> Result<Cow<'_, Handle>, SinkError> {
        match handle {
            MemberHandle::Live(live) if (self.matches)(live) => Ok(Cow::Borrowed(live)),
            MemberHandle::Live(_) => Err(foreign()),
            MemberHandle::Encoded(raw) => {
                (self.decode)(raw.get().as_bytes()).map(Cow::Owned).map_err(SinkError::rejected)
            }
        }
    }

    pub(super) fn resolve_mut(self, handle: &mut MemberHandle) -> Result<&mut Handle, SinkError> {
        if let Cow::Owned(decoded) = self.resolve(handle)? {
            *handle = MemberHandle::Live(decoded);
        }
        match handle {
            MemberHandle::Live(live) => Ok(live),
            MemberHandle::Encoded(_) => Err(foreign()),
        }
    }
}

fn foreign() -> SinkError {
    SinkError::rejected("the handle is of another sink")
}

fn undecodable(name: &MemberName, error: &serde_json::Error) -> SinkError {
    SinkError::rejected(format!("the handle of member {name} cannot be encoded: {error}"))
}

#[derive(Serialize, Deserialize)]
struct Wire<'a> {
    version: Version<1>,
    members: Vec<WireMember<'a>>,
}

#[derive(Serialize, Deserialize)]
struct WireMember<'a> {
    name: MemberName,
    handle: Cow<'a, RawValue>,
}

impl Serialize for CompositeHandle {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut members = Vec::with_capacity(self.members.len());
        for (name, handle) in &self.members {
            let handle = handle.encode().map_err(S::Error::custom)?;
            members.push(WireMember { name: name.clone(), handle });
        }
        Wire { version: Version, members }.serialize(serializer)
    }
}

#[derive(Debug, Error)]
#[error("a composite handle names the member {0} twice")]
struct Twice(MemberName);

impl TryFrom<Wire<'_>> for CompositeHandle {
    type Error = Twice;
    fn try_from(wire: Wire<'_>) -> Result<Self, Twice> {
        let mut handle = Self { members: Vec::with_capacity(wire.members.len()) };
        for member in wire.members {
            if handle.get(&member.name).is_some() {
                return Err(Twice(member.name));
            }
            handle.members.push((member.name, MemberHandle::Encoded(member.handle.into_owned())));
        }
        Ok(handle)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn handle(bytes: [usize; 2]) -> CompositeHandle {
        let [a, b] = bytes.map(|bytes| MemberHandle::Live(Handle::new("x".repeat(bytes))));
        CompositeHandle { members: vec![("a".parse().unwrap(), a), ("b".parse().unwrap(), b)] }
    }

    #[test]
    fn the_format_is_this_text_and_survives_its_decoding() {
        let text = r#"{"version":1,"members":[{"name":"a","handle":"x"},{"name":"b","handle":"xx"}]}"#;
        assert_eq!(serde_json::to_string(&handle([1, 2])).unwrap(), text);
        let again: CompositeHandle = serde_json::from_slice(text.as_bytes()).unwrap();
        assert_eq!(serde_json::to_string(&again).unwrap(), text);
        assert_eq!(
            HandleType::of::<String>().resolve(again.get(&"b".parse().unwrap()).unwrap()).unwrap().typed::<String>(),
            "xx"
        );
    }

    #[test]
    fn a_decoded_handle_can_be_changed_and_a_foreign_one_cannot() {
        let mut decoded: CompositeHandle =
            serde_json::from_str(&serde_json::to_string(&handle([1, 2])).unwrap()).unwrap();
        HandleType::of::<String>().resolve_mut(&mut decoded.members[0].1).unwrap().typed_mut::<String>().push('y');
        assert!(serde_json::to_string(&decoded).unwrap().contains(r#""xy""#));
        assert!(HandleType::of::<u64>().resolve_mut(&mut decoded.members[0].1).is_err());
        assert!(HandleType::of::<u64>().resolve(&decoded.members[0].1).is_err());
        assert!(HandleType::of::<u64>().resolve(&decoded.members[1].1).is_err());
    }

    #[test]
    fn unknown_versions_and_duplicated_members_are_rejected() {
        let a = r#"{"name":"a","handle":1}"#;
        for (text, why) in [
            (r#"{"version":2,"members":[]}"#.to_owned(), "version 2 is not known"),
            (format!(r#"{{"version":1,"members":[{a},{a}]}}"#), "names the member a twice"),
            (r#"{"version":1,"members":[{"name":"","handle":1}]}"#.to_owned(), "1..=32 characters"),
        ] {
            let error = serde_json::from_str::<CompositeHandle>(&text).unwrap_err();
            assert!(error.to_string().contains(why), "{error}");
        }
    }

    #[test]
    fn handles_are_accepted_up_to_their_combined_size_limit() {
        let overhead = serde_json::to_vec(&handle([0, 0])).unwrap().len();
        let most = MAX_HANDLE_BYTES - overhead;
        assert!(handle([1, most - 1]).check_size().is_ok());
        let error = handle([2, most - 1]).check_size().unwrap_err().to_string();
        assert!(error.contains("64513 bytes together, over the limit of 64512 (a 4, b "), "{error}");
    }
}
