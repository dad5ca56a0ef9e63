//! The parts that all unit files have in common.

/// The first comment of a unit, or of a script that stays on a server.
pub const MANAGED: &str = "# Managed by Terraform (terraform-provider-etcd). Changes made here are overwritten.";

/// The sandbox settings of the provider's service units. A service's own settings go between this and [`KEPT_FROM_TOO`].
pub const KEPT_FROM: &str = "\
LockPersonality=yes
MemoryDenyWriteExecute=yes
NoNewPrivileges=yes
PrivateDevices=yes
PrivateTmp=yes
ProtectClock=yes
ProtectControlGroups=yes
ProtectHome=yes
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
ProtectProc=invisible
ProtectSystem=strict";
/// See [`KEPT_FROM`].
pub const KEPT_FROM_TOO: &str = "\
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
SystemCallArchitectures=native
SystemCallErrorNumber=EPERM
SystemCallFilter=@system-service
SystemCallFilter=~memfd_create
UMask=0077";

/// Where programs that are not static have their loader and libraries.
pub const LIBRARIES: &str =
    "-/lib -/lib32 -/lib64 -/libx32 -/usr/lib -/usr/lib32 -/usr/lib64 -/usr/libx32 -/usr/local/lib";

/// Folders that a service can write to, each a mount of its own, which `NoExecPaths=/` alone would leave out (seen with systemd 252).
pub const WRITABLE: &str = "-/tmp -/var/tmp -/dev -/dev/shm -/run";

/// The file of the unit with this name.
pub fn unit_path(name: &str) -> String {
    format!("/etc/systemd/system/{name}")
}
