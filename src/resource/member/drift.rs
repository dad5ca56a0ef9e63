//! The attribute `drift`: changes on a server since the last apply that no other attribute shows. A plan shows it, and an apply empties it.

pub(super) mod difference;
mod sentences;

pub(super) use difference::{Difference, Drift, Kind, add};
use difference::{has, kinds};
pub(super) use sentences::upgrade;

use super::Decoded;
use super::binary;
use super::observe::Seen;
use super::revoked;
use super::scheduled;
use super::service_files::service_files;
use super::textfile;
use super::wanted;
use crate::membership::damage::Damage;
use crate::membership::member::{Data, Service};
use crate::plugin::value::Value;

// The parts of a member that are no files.
const BOOT: &str = "start at boot";
const PROCESS: &str = "process";
const MEMBER_LIST: &str = "member list";
const MEMBER_ID: &str = "member ID";
const PEER_URL: &str = "peer URL";
const OBJECT: &str = "object";
const SERVER: &str = "server";

/// Whether the member was imported and its foreign service has it still, though that may be stopped by now. `state` is that of the last refresh.
pub(super) fn awaits_adoption(state: &Value, seen: &Seen) -> bool {
    seen.token.is_none() && (seen.foreign_runs() || (is_to_be_adopted(state) && seen.foreign_service.is_some()))
}

/// Compares what was seen with what the state says.
pub(super) fn drift(decoded: &Decoded, seen: &Seen, awaits_adoption: bool) -> Drift {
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
            Some("") => Some(Difference::with(Kind::ProgramDiffers, "is no etcd")),
            Some(version) if version != decoded.version.to_string() => {
                Some(Difference::with(Kind::ProgramDiffers, format!("is etcd {version}")))
            }
            Some(_) if is_other_program(decoded, seen) => Some(Difference::with(
                Kind::ProgramDiffers,
                "is not the program that the last apply left there",
            )),
            Some(_) => None,
        };
        if let Some(program) = program {
            found.note(executable, program);
        }
        if seen.service == Service::Running {
            let sums = seen.running_sum.as_ref().zip(seen.binary_sum.as_ref());
            if sums.is_some_and(|(runs, there)| runs != there) {
                let text = "runs another program than its file is now";
                found.note(PROCESS, Difference::with(Kind::ProcessDiffers, text));
            }
            if let Some(other) = seen.other_executable(executable) {
                found.note(PROCESS, Difference::with(Kind::ProcessDiffers, format!("runs {other}")));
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
    if seen.data != Data::Member {
        found.note(decoded.layout.data_dir().as_str(), Kind::NoData);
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

/// Notes that the data of the member is wrong in a way that a plan shows nowhere else.
pub(super) fn note_damage(state: &mut Value, damage: &Damage) {
    if let Damage::Copied { from } = damage {
        let text = format!("is that of the member on {from}, whose data was copied");
        add(state, MEMBER_ID, Difference::with(Kind::Copied, text));
    }
}

/// Notes that the member belongs to another object; the next apply makes it this one's again.
pub(super) fn note_other_object(state: &mut Value) {
    add(state, OBJECT, Kind::OtherObject);
}

/// Notes that the cluster's member list does not have the member.
pub(super) fn note_removed(state: &mut Value) {
    add(state, MEMBER_LIST, Kind::Removed);
}

/// Notes the peer URLs that the cluster's member list has of the member, if `wanted` is not the only one.
pub(super) fn note_peer_url(state: &mut Value, listed: &[String], wanted: &str) {
    if listed != [wanted.to_owned()] {
        let text = format!("is {} in the member list", listed.join(", "));
        add(state, PEER_URL, Difference::with(Kind::OtherPeerUrl, text));
    }
}

/// The drift of an unreachable server that lacks the last changes.
pub(super) fn of_unreached() -> Value {
    let mut drift = Drift::default();
    drift.note(SERVER, Kind::Unreached);
    drift.into_value()
}

/// The drift of an imported member that still runs as this service.
pub(super) fn of_import(service: &str) -> Value {
    let mut drift = Drift::default();
    drift.note(service, Kind::NotAdopted);
    drift.into_value()
}

/// Whether the last refresh saw that the member's data is another server's member's.
pub(super) fn is_copied(state: &Value) -> bool {
    has(state, &[Kind::Copied])
}

/// Whether an apply that ends the drift of `state` makes the member another one of the cluster's.
pub(super) fn joins_again(state: &Value) -> bool {
    has(state, &[Kind::Removed, Kind::NoData])
}

/// Whether the member list has another peer URL of the member.
pub(super) fn lists_another_url(state: &Value) -> bool {
    has(state, &[Kind::OtherPeerUrl])
}

/// Whether an apply that ends the drift of `state` may leave another program there.
pub(super) fn brings_program(state: &Value) -> bool {
    has(
        state,
        &[Kind::ProgramMissing, Kind::ProgramDiffers, Kind::ProgramWritable],
    )
}

/// Whether the member of `state` still has to be taken over from its foreign service.
pub(super) fn is_to_be_adopted(state: &Value) -> bool {
    has(state, &[Kind::NotAdopted, Kind::AdoptionBegun])
}

/// Whether an apply that ends the drift of `state` issues certificates.
pub(super) fn issues_certificates(state: &Value) -> bool {
    has(
        state,
        &[Kind::CertificateMissing, Kind::CertificateDiffers, Kind::CertificateDue],
    )
}

/// Whether `state` has no drift but that its server could not be reached.
pub(super) fn is_only_unreached(state: &Value) -> bool {
    kinds(state).all(|kind| kind == Some(Kind::Unreached))
}

fn is_other_program(decoded: &Decoded, seen: &Seen) -> bool {
    let left = decoded.member.binary_sha256.as_ref();
    left.zip(seen.binary_sum.as_ref())
        .is_some_and(|(left, there)| left != there)
}
