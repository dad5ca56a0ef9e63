//! The etcd binary, and the process that runs it. [`crate::backend::etcd::member::binary`] brings the binary to the server.

use super::{Differences, OnServer, Part};
use crate::backend::etcd::member::difference::{Difference, Drift, Kind, PROCESS};
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::{Decoded, binary};
use crate::config::schema::member::MEMBER;
use crate::core::membership::member::MemberServiceState;
use crate::core::membership::restart_reason::RestartReason;
use crate::etcd::layout::Layout;

pub(super) struct Program;

impl Part for Program {
    fn attributes(&self) -> Vec<&'static str> {
        vec![MEMBER.version().as_str(), MEMBER.binary().as_str()]
    }

    fn compare(&self, on: OnServer<'_>) -> Result<Differences, MemberApplyError> {
        let (Decoded { member, version, .. }, seen) = (on.decoded, on.observed);
        let executable = binary::executable(member, version, seen)?;
        let Some(apply) = on.apply else {
            return Ok(Differences::from_drift(drift(on, executable.as_str())));
        };
        // An apply compares with the planned binary, where a refresh has the one of the state.
        let other_version = seen.running.as_ref().is_some_and(|runs| *runs != version.to_string());
        let other_binary = seen.other_executable(executable.as_str()).is_some() || apply.program.runs_other(seen);
        Ok(Differences {
            needs_steps: apply.program.is_to_be_brought(version, seen),
            restart: (other_version.then_some(RestartReason::Version))
                .or(other_binary.then_some(RestartReason::RunningBinaryDiffers)),
            ..Differences::default()
        })
    }

    fn restart_for_drift(&self, _: &Layout, _: &str, kind: Kind) -> Option<RestartReason> {
        match kind {
            Kind::ProcessDiffers => Some(RestartReason::RunningBinaryDiffers),
            Kind::ProgramDiffers => Some(RestartReason::BinaryReinstalled),
            _ => None,
        }
    }

    fn restart_for_change(&self, before: &Decoded, after: &Decoded) -> Option<RestartReason> {
        let (before, after) = (&before.member, &after.member);
        match before.running_version == after.running_version {
            true => (before.binary != after.binary).then_some(RestartReason::BinaryReinstalled),
            false => Some(RestartReason::Version),
        }
    }
}

fn drift(OnServer { decoded, observed, .. }: OnServer<'_>, executable: &str) -> Drift {
    let mut found = Drift::default();
    let sums = decoded.member.binary_sha256.as_ref().zip(observed.binary_sum.as_ref());
    let program = match observed.binary.as_deref() {
        _ if observed.loose.is_some() => Some(Kind::ProgramWritable.into()),
        None => Some(Kind::ProgramMissing.into()),
        Some("") => Some(Difference::with(Kind::ProgramDiffers, "the file is not an etcd binary")),
        Some(version) if version != decoded.version.to_string() => Some(Difference::with(
            Kind::ProgramDiffers,
            format!("the binary is etcd {version}"),
        )),
        Some(_) if sums.is_some_and(|(left, there)| left != there) => Some(Difference::with(
            Kind::ProgramDiffers,
            "the binary differs from the binary that the last apply installed",
        )),
        Some(_) => None,
    };
    if let Some(program) = program {
        found.note(executable, program);
    }
    if observed.service == MemberServiceState::Running {
        let sums = observed.running_sum.as_ref().zip(observed.binary_sum.as_ref());
        if sums.is_some_and(|(runs, there)| runs != there) {
            let text = "the running etcd differs from the binary that is now on disk";
            found.note(PROCESS, Difference::with(Kind::ProcessDiffers, text));
        }
        if let Some(other) = observed.other_executable(executable) {
            found.note(
                PROCESS,
                Difference::with(Kind::ProcessDiffers, format!("the member runs the binary {other}")),
            );
        }
    }
    found
}
