//! The checksum and origin of the etcd binary that a member is to run.

use crate::backend::etcd::member::binary::ExpectedBinary;
use crate::backend::etcd::member::binary::file_ownership::UploadedBinaries;
use crate::config::field::Field;
use crate::config::schema::member::{BINARY, MEMBER};
use crate::plugin::value::Value;

/// What is known about the binary that the member is to run, from the prior state and the plan: its expected checksum,
/// whether its source has changed, and the previous upload.
pub(super) fn from_state_and_plan(prior: &Value, planned: &Value) -> ExpectedBinary {
    let binary = planned.get(MEMBER.binary());
    let on_server = binary.known(BINARY.host_path()).is_some();
    let of_program = on_server || binary.known(BINARY.upload()).is_some();
    let same = |name: Field| prior.get(name) == planned.get(name);
    let given = binary.known(BINARY.sha256()).filter(|_| of_program);
    // The user manages a preinstalled binary, so another build of the same version is accepted.
    let left = prior.known(MEMBER.binary_sha256());
    let left = left.filter(|_| !on_server && same(MEMBER.version().untyped()) && same(MEMBER.binary().untyped()));
    let elsewhere =
        !prior.is_null() && same(MEMBER.version().untyped()) && !same(MEMBER.binary().untyped()) && !on_server;
    let mut known = ExpectedBinary::new(given.or(left).map(str::to_ascii_lowercase), elsewhere);
    let uploaded = prior.known(MEMBER.version()).zip(prior.known(MEMBER.binary().upload()));
    known.previously_uploaded_binaries = uploaded.map(|(version, local)| UploadedBinaries::new(version, local));
    known
}

#[cfg(test)]
mod tests;
