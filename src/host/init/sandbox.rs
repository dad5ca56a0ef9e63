//! The sandbox of a service as a value, and its lines in a unit file. PURE.

use std::fmt;

/// The settings that every sandbox begins with.
const FIRST: &str = "\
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
/// The settings that every sandbox ends with.
const LAST: &str = "\
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
SystemCallArchitectures=native
SystemCallErrorNumber=EPERM
SystemCallFilter=@system-service
SystemCallFilter=~memfd_create
UMask=0077";

/// Where programs that are not static have their loader and libraries.
const LIBRARIES: &str = "-/lib -/lib32 -/lib64 -/libx32 -/usr/lib -/usr/lib32 -/usr/lib64 -/usr/libx32 -/usr/local/lib";

/// Folders that a service can write to, each a mount of its own, which `NoExecPaths=/` alone would leave out (seen with systemd 252).
const WRITABLE: &str = "-/tmp -/var/tmp -/dev -/dev/shm -/run";

/// The rights of a service. The default has no capability, writes nowhere, and opens local and IP sockets.
#[derive(Clone, Debug)]
pub struct Sandbox<'a> {
    /// The capabilities that it may have, by Linux's names.
    pub capabilities: &'a str,
    /// A folder that it can't read. The folder may be missing.
    pub hidden: Option<&'a str>,
    /// The places that it may write to.
    pub writes: Writes<'a>,
    /// `None` if it may run every program.
    pub programs: Option<Programs<'a>>,
    /// Whether its user's shared memory is removed when it stops.
    pub removes_ipc: bool,
    /// The families of its sockets, by Linux's names.
    pub sockets: &'a str,
}

/// The places that a service may write to.
#[derive(Clone, Debug)]
pub enum Writes<'a> {
    /// Only its temporary files.
    Nowhere,
    /// These folders. They may be missing.
    Folders(&'a [&'a str]),
    /// All of `/run`.
    Runtime,
    Everywhere,
}

/// The programs that a service may run.
#[derive(Clone, Debug)]
pub struct Programs<'a> {
    /// Explains the limit to a reader of the file. The text begins with `#`.
    pub note: Option<&'a str>,
    /// Whether it may run the system's programs. Otherwise it has only the shell.
    pub allows_system_programs: bool,
    /// A further program, or a folder of them.
    pub own: Option<&'a str>,
    /// The folders that it writes to. It runs nothing from there.
    pub never_from: &'a [&'a str],
}

impl Default for Sandbox<'_> {
    fn default() -> Self {
        Self {
            capabilities: "",
            hidden: None,
            writes: Writes::Nowhere,
            programs: None,
            removes_ipc: false,
            sockets: "AF_INET AF_INET6 AF_UNIX",
        }
    }
}

fn format_optional_paths(folders: &[&str]) -> String {
    let folders: Vec<String> = folders.iter().map(|folder| format!("-{folder}")).collect();
    folders.join(" ")
}

impl fmt::Display for Sandbox<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "CapabilityBoundingSet={}\n{FIRST}", self.capabilities)?;
        if let Some(folder) = self.hidden {
            writeln!(f, "InaccessiblePaths=-{folder}")?;
        }
        match self.writes {
            Writes::Nowhere => {}
            Writes::Folders(folders) => writeln!(f, "ReadWritePaths={}", format_optional_paths(folders))?,
            Writes::Runtime => writeln!(f, "ReadWritePaths=/run")?,
            Writes::Everywhere => writeln!(f, "ProtectSystem=no")?,
        }
        if let Some(programs) = &self.programs {
            if let Some(note) = programs.note {
                writeln!(f, "{note}")?;
            }
            writeln!(
                f,
                "NoExecPaths=/ {} {WRITABLE}",
                format_optional_paths(programs.never_from)
            )?;
            let system = if programs.allows_system_programs {
                "/usr -/bin -/sbin"
            } else {
                "/bin/sh"
            };
            let own = programs.own.map(|own| format!(" {own}")).unwrap_or_default();
            writeln!(f, "ExecPaths={system}{own} {LIBRARIES}")?;
        }
        if self.removes_ipc {
            writeln!(f, "RemoveIPC=yes")?;
        }
        writeln!(f, "RestrictAddressFamilies={}\n{LAST}", self.sockets)
    }
}
