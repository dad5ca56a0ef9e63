//! Compares a member's server with the member's state. PURE.

use super::difference::{Difference, Drift, Kind};
use super::observe::Seen;
use super::old_service::DropIn;
use super::service_files::service_files;
use super::{Decoded, binary, leader_timer, reconnect, revoked, scheduled, textfile, wanted};
use crate::core::membership::member::{Data, Service};
use crate::etcd::reconnect::unit_name;

// The parts of a member that are no files.
const BOOT: &str = "start at boot";
const PROCESS: &str = "process";

/// Compares what was seen with what the state says.
pub(crate) fn drift(decoded: &Decoded, seen: &Seen, awaits_adoption: bool) -> Drift {
    let mut found = Drift::default();
    if let Some(service) = &decoded.member.cluster.adopted_from {
        let kind = match seen.adopting {
            true => Some(Kind::AdoptionBegun),
            false => awaits_adoption.then_some(Kind::NotAdopted),
        };
        if let Some(kind) = kind {
            found.note(service, kind);
            return found;
        }
    }
    if let Ok(executable) = binary::executable(&decoded.member, &decoded.version, seen) {
        let executable = executable.as_str();
        let program = match seen.binary.as_deref() {
            _ if seen.loose.is_some() => Some(Kind::ProgramWritable.into()),
            None => Some(Kind::ProgramMissing.into()),
            Some("") => Some(Difference::with(Kind::ProgramDiffers, "the file is not an etcd binary")),
            Some(version) if version != decoded.version.to_string() => Some(Difference::with(
                Kind::ProgramDiffers,
                format!("the binary is etcd {version}"),
            )),
            Some(_) if is_other_program(decoded, seen) => Some(Difference::with(
                Kind::ProgramDiffers,
                "the binary differs from the binary that the last apply installed",
            )),
            Some(_) => None,
        };
        if let Some(program) = program {
            found.note(executable, program);
        }
        if seen.service == Service::Running {
            let sums = seen.running_sum.as_ref().zip(seen.binary_sum.as_ref());
            if sums.is_some_and(|(runs, there)| runs != there) {
                let text = "the running etcd differs from the binary that is now on disk";
                found.note(PROCESS, Difference::with(Kind::ProcessDiffers, text));
            }
            if let Some(other) = seen.other_executable(executable) {
                found.note(
                    PROCESS,
                    Difference::with(Kind::ProcessDiffers, format!("the member runs the binary {other}")),
                );
            }
        }
    }
    let files = service_files(
        &decoded.member,
        &decoded.topology,
        &decoded.layout,
        &decoded.version,
        seen,
    );
    let textfile = textfile::wanted(&decoded.member, &decoded.layout, &seen.certificates);
    for file in files.iter().flatten().chain(&textfile) {
        if let Some(kind) = file.difference(seen) {
            found.note(&file.path, kind);
        }
    }
    if let Some((drop_in, kind)) = DropIn::lacking(&decoded.member, seen) {
        found.note(drop_in.path(), kind);
    }
    if let Ok(Some(list)) = revoked::wanted(&decoded.member, &decoded.layout)
        && let Some(kind) = list.difference(seen)
    {
        let text = match kind {
            Kind::Missing => "is missing",
            _ => "differs",
        };
        found.note(&list.path, Difference::with(Kind::RevocationList, text));
    }
    if let Ok(wanted) = scheduled::wanted(
        &decoded.member,
        &decoded.topology,
        &decoded.layout,
        &decoded.version,
        seen,
    ) {
        found.extend(scheduled::differences(wanted.as_ref(), &decoded.layout, seen));
    }
    found.extend(leader_timer::differences(&decoded.member, &decoded.layout, seen));
    let service = reconnect::desired(&decoded.member, &decoded.topology, &decoded.layout, &decoded.version);
    if let Some(drift) = service.drift(&seen.reconnect) {
        found.note(unit_name(&service.name), Kind::from(drift));
    }
    let token_file = format!("{}/token", decoded.layout.etc_dir());
    if let Some(point) = &seen.unmounted {
        found.note(point, Kind::NotMounted);
    } else if seen.data != Data::Member {
        found.note(decoded.layout.data_dir().as_str(), Kind::NoData);
    } else if seen.token.is_none() {
        found.note(&token_file, Kind::TokenMissing);
    }
    if seen.has_damaged(decoded.member.cluster.token()) {
        found.note(token_file, Kind::Differs);
    }
    if seen.lacks_command {
        found.note(format!("etcdctl-{}", decoded.member.cluster.name), Kind::Missing);
    }
    if seen.restart_pending && seen.service == Service::Running {
        found.note(
            PROCESS,
            Difference::with(Kind::ProcessDiffers, "the member still has to be restarted"),
        );
    }
    if !seen.enabled {
        found.note(BOOT, Kind::NotEnabled);
    }
    found.extend(wanted::certificate_drift(
        &decoded.member,
        &decoded.topology,
        &decoded.layout,
        &decoded.version,
        seen,
    ));
    found
}

fn is_other_program(decoded: &Decoded, seen: &Seen) -> bool {
    let left = decoded.member.binary_sha256.as_ref();
    left.zip(seen.binary_sum.as_ref())
        .is_some_and(|(left, there)| left != there)
}
