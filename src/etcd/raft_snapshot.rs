//! Reads the voters and learners from a member's raft snapshots, the files `member/snap/*.snap`.
//!
//! Source: etcd's `snappb` and `raftpb`. A file ends with its metadata. Before that it has the v2 store as JSON, which
//! has the member list.

use prost::Message;

use super::config::READ_CONFIG_FUNCTIONS;
use crate::core::membership::settling::{ObservedSnapshots, RaftRole, RaftRoles, RaftSnapshot};
use crate::host::{PRIVILEGE_FUNCTIONS, ScriptOutput, ShellFragment};

/// The shell function `tell_raft_snapshots`.
pub const REPORT_FUNCTION: ShellFragment =
    ShellFragment::functions(include_str!("raft_snapshot.sh"), &[PRIVILEGE_FUNCTIONS, READ_CONFIG_FUNCTIONS]);

/// The last bytes of a file that hold the metadata of up to 90 members.
pub const METADATA_BYTES: usize = 1024;
/// Ten times the usual size of a file.
pub const WHOLE_FILE_BYTES: usize = 100_000;

#[derive(Message)]
struct SnapshotFileMessage {
    #[prost(message, optional, tag = "2")]
    snapshot: Option<SnapshotMessage>,
}

#[derive(Message)]
struct SnapshotMessage {
    #[prost(bytes = "vec", tag = "1")]
    v2_store: Vec<u8>,
    #[prost(message, optional, tag = "2")]
    metadata: Option<Metadata>,
}

#[derive(Message)]
struct Metadata {
    #[prost(message, optional, tag = "1")]
    conf_state: Option<ConfState>,
    #[prost(uint64, tag = "2")]
    index: u64,
}

#[derive(Message)]
struct ConfState {
    #[prost(uint64, repeated, packed = "false", tag = "1")]
    voters: Vec<u64>,
    #[prost(uint64, repeated, packed = "false", tag = "2")]
    learners: Vec<u64>,
}

/// A raft snapshot, or the end of one.
pub struct SnapshotFile {
    /// The term and the index in hexadecimal, and `.snap`.
    pub name: String,
    pub snapshot: RaftSnapshot,
    /// Whether its voters contradict its own member list. Only a whole file shows that.
    pub is_bad: bool,
}

impl SnapshotFile {
    fn parse(name: &str, bytes: &[u8]) -> Option<Self> {
        let (term, index) = name.strip_suffix(".snap")?.split_once('-')?;
        let [term, index] = [term, index].map(|number| u64::from_str_radix(number, 16).ok());
        let (term, index) = term.zip(index)?;
        // Where the metadata begins is not known from the end. The index confirms a guess.
        let snapshot = (bytes.len().saturating_sub(METADATA_BYTES)..bytes.len()).find_map(|start| {
            let metadata = SnapshotMessage::decode(&bytes[start..]).ok()?.metadata?;
            let ConfState { voters, learners } = metadata.conf_state.filter(|_| metadata.index == index)?;
            let voters = voters.into_iter().map(|id| (id, RaftRole::Voter));
            let roles = voters.chain(learners.into_iter().map(|id| (id, RaftRole::Learner))).collect();
            Some(RaftSnapshot { index, roles })
        })?;
        let is_bad = listed_roles(bytes).is_some_and(|listed| listed != snapshot.roles);
        Some(Self { name: format!("{term:016x}-{index:016x}.snap"), snapshot, is_bad })
    }
}

/// The member list in the v2 store of a whole file.
fn listed_roles(file: &[u8]) -> Option<RaftRoles> {
    let store: serde_json::Value =
        serde_json::from_slice(&SnapshotFileMessage::decode(file).ok()?.snapshot?.v2_store).ok()?;
    let members = store.pointer("/Root/Children/0/Children/members/Children")?.as_object()?;
    let role = |(id, member): (&String, &serde_json::Value)| {
        let attributes = member.pointer("/Children/raftAttributes/Value")?.as_str()?;
        let attributes: serde_json::Value = serde_json::from_str(attributes).ok()?;
        Some((u64::from_str_radix(id, 16).ok()?, RaftRole::new(attributes["isLearner"] == true)))
    };
    members.iter().map(role).collect()
}

/// The files that `tell_raft_snapshots` has reported, the newest last. `None` if one can't be read.
pub fn reported_files(output: &ScriptOutput) -> Option<Vec<SnapshotFile>> {
    let lines: Vec<&str> = output.values("raft-snapshot").collect();
    let parse = |line: &&str| {
        let (name, encoded) = line.split_once(' ')?;
        SnapshotFile::parse(name, &data_encoding::BASE64.decode(encoded.as_bytes()).ok()?)
    };
    lines.strip_suffix(&["end"])?.iter().map(parse).collect()
}

/// All that `tell_raft_snapshots` has reported. `None` if it did not run, or the snapshots can't be read.
pub fn reported_snapshots(output: &ScriptOutput) -> Option<ObservedSnapshots> {
    Some(ObservedSnapshots {
        newest: reported_files(output)?.pop().map(|file| file.snapshot),
        configured_count: output.value("snapshot-count").and_then(|count| count.parse().ok()),
        earlier_finding: output.value("wrong-voters").and_then(|json| serde_json::from_str(json).ok()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "0000000000000002-0000000000000012.snap";

    /// A file whose raft has these voters and the learner 0x12, which is also the tag of the metadata.
    fn file(voters: &[u64], listed_voters: &[u64]) -> Vec<u8> {
        let member = |id: u64, attributes: &str| {
            (format!("{id:x}"), serde_json::json!({ "Children": { "raftAttributes": { "Value": attributes } } }))
        };
        let members = listed_voters.iter().map(|id| member(*id, "{}")).chain([member(0x12, r#"{"isLearner":true}"#)]);
        let members =
            serde_json::json!({ "Children": { "members": { "Children": serde_json::Map::from_iter(members) } } });
        let store = serde_json::json!({ "Root": { "Children": { "0": members } }, "WatcherHub": vec![(); 1000] });
        let conf_state = Some(ConfState { voters: voters.to_vec(), learners: vec![0x12] });
        let metadata = Some(Metadata { conf_state, index: 0x12 });
        SnapshotFileMessage { snapshot: Some(SnapshotMessage { v2_store: store.to_string().into(), metadata }) }
            .encode_to_vec()
    }

    #[test]
    fn the_end_of_a_file_has_its_voters_and_learners() {
        let bytes = file(&[u64::MAX, 7], &[1]);
        let parsed = SnapshotFile::parse(NAME, &bytes[bytes.len() - METADATA_BYTES..]).unwrap();
        let roles = [(u64::MAX, RaftRole::Voter), (7, RaftRole::Voter), (0x12, RaftRole::Learner)].into();
        assert_eq!(parsed.snapshot, RaftSnapshot { index: 0x12, roles });
        assert!(!parsed.is_bad);
    }

    #[test]
    fn a_whole_file_is_bad_if_it_lists_other_members() {
        let is_bad = |listed| SnapshotFile::parse(NAME, &file(&[1, 2], listed)).unwrap().is_bad;
        assert!(!is_bad(&[1, 2]) && is_bad(&[1, 3]));
    }

    #[test]
    fn a_damaged_or_misnamed_file_is_unreadable() {
        let bytes = file(&[1], &[1]);
        assert!(SnapshotFile::parse(NAME, &bytes[..bytes.len() - 1]).is_none());
        assert!(SnapshotFile::parse(NAME, b"").is_none());
        assert!(SnapshotFile::parse("0000000000000002-0000000000000013.snap", &bytes).is_none());
        assert!(SnapshotFile::parse("$(id)-0000000000000012.snap", &bytes).is_none());
    }
}
