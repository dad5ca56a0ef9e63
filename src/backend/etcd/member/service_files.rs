//! The files with which systemd runs a member.

use super::binary;
use super::errors::BringUpError;
use super::file::WantedFile;
use super::model::MemberModel;
use super::observe::Seen;
use crate::core::topology::Topology;
use crate::etcd::command;
use crate::etcd::layout::Layout;
use crate::etcd::unit::{self, UnitSpec};
use crate::etcd::version::Version;
use crate::host::hosts_file::watcher;

/// The guard and the service unit, and the units that keep the cluster's names.
///
/// # Errors
/// If etcd is not built for the server's processor, or the executable's path can't be used in a unit.
pub(super) fn service_files(
    member: &MemberModel,
    topology: &Topology,
    layout: &Layout,
    version: &Version,
    seen: &Seen,
) -> Result<Vec<WantedFile>, BringUpError> {
    let (_, server) = topology.find(&member.server)?;
    let executable = binary::executable(member, version, seen)?;
    let endpoint = format!(
        "{}://{}",
        topology.scheme(),
        std::net::SocketAddr::new(server.loopback(), server.client_port)
    );
    let command = WantedFile {
        path: command::file(layout),
        mode: 0o700,
        contents: command::text(layout, executable.as_str(), &endpoint).into(),
    };
    let spec = UnitSpec {
        binary: executable,
        version: version.clone(),
        arch: binary::arch(&member.server, seen)?,
        lowest_port: server.peer_port.min(server.client_port),
    };
    let unit = WantedFile {
        path: layout.unit_file().to_string(),
        mode: 0o644,
        contents: unit::render(layout, &spec).into(),
    };
    let units = watcher::units(layout.cluster(), layout.guard_file().as_str());
    let [service, path] = units.map(|(path, contents)| WantedFile {
        path,
        mode: 0o644,
        contents: contents.into(),
    });
    let founded_empty = member.cluster.founded_empty_at.as_ref().map(|time| WantedFile {
        path: layout.founded_empty_file().to_string(),
        mode: 0o644,
        contents: format!("{time}\n").into(),
    });
    Ok([guard_file(layout), unit, service, path, command]
        .into_iter()
        .chain(founded_empty)
        .collect())
}

pub(super) fn guard_file(layout: &Layout) -> WantedFile {
    WantedFile {
        path: layout.guard_file().to_string(),
        mode: 0o755,
        contents: unit::guard(layout).into(),
    }
}
