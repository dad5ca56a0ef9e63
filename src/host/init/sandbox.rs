//! The sandbox of a service as a value, and its lines in a unit file.

use std::fmt;

/// The settings that every sandbox begins with.
const FIXED_SETTINGS_AT_START: &str = "\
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
ProtectKernelTunables=yes";
/// The settings that every sandbox ends with.
const FIXED_SETTINGS_AT_END: &str = "\
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
SystemCallArchitectures=native
SystemCallErrorNumber=EPERM
SystemCallFilter=@system-service
SystemCallFilter=~memfd_create
UMask=0077";

/// The directories that hold the loader and the libraries of dynamically linked programs.
const LIBRARY_DIRS: &str =
    "-/lib -/lib32 -/lib64 -/libx32 -/usr/lib -/usr/lib32 -/usr/lib64 -/usr/libx32 -/usr/local/lib";

/// Directories that a service can write to, each a mount of its own, which `NoExecPaths=/` alone would leave out (seen
/// with systemd 252).
const WRITABLE_MOUNTS_TO_MAKE_NOEXEC: &str = "-/tmp -/var/tmp -/dev -/dev/shm -/run";

/// The rights of a service. The default has no capability, writes nowhere, and opens local and IP sockets.
#[derive(Clone, Debug)]
pub struct Sandbox<'a> {
    /// The Linux capabilities that the service may have, separated by spaces.
    pub capabilities: &'a str,
    /// Without this, /proc hides even the processes of the service's own user, if they have a capability.
    pub sees_other_processes: bool,
    /// A directory that the service can't read. It need not exist.
    pub inaccessible_dir: Option<&'a str>,
    pub writable_paths: WritablePaths<'a>,
    /// The programs that the service may run. `None` allows every program.
    pub allowed_programs: Option<AllowedPrograms<'a>>,
    /// Whether the shared memory of the service's user is removed when the service stops.
    pub removes_ipc_objects_on_stop: bool,
    /// The socket address families that the service may use, such as `AF_INET`.
    pub address_families: &'a str,
}

/// The paths that a service may write to.
#[derive(Clone, Debug)]
pub enum WritablePaths<'a> {
    /// The service may write only its temporary files.
    Nowhere,
    /// The service may write to these directories. They need not exist.
    Dirs(&'a [&'a str]),
    /// The service may write to all of `/run`.
    AllOfRunDir,
    Everywhere,
}

/// The programs that a service may run.
#[derive(Clone, Debug)]
pub struct AllowedPrograms<'a> {
    /// A comment in the unit file that explains the restriction. The text begins with `#`.
    pub unit_file_comment: Option<&'a str>,
    /// Whether the service may run the programs in `/usr`, `/bin` and `/sbin`. Otherwise it may run only the shell.
    pub allows_system_programs: bool,
    /// An additional program, or directory of programs, that the service may run.
    pub extra_program_or_dir: Option<&'a str>,
    /// The directories that the service writes to, and therefore may not run programs from.
    pub no_exec_dirs: &'a [&'a str],
}

impl Default for Sandbox<'_> {
    fn default() -> Self {
        Self {
            capabilities: "",
            sees_other_processes: false,
            inaccessible_dir: None,
            writable_paths: WritablePaths::Nowhere,
            allowed_programs: None,
            removes_ipc_objects_on_stop: false,
            address_families: "AF_INET AF_INET6 AF_UNIX",
        }
    }
}

fn join_as_ignore_if_missing_paths(dirs: &[&str]) -> String {
    let dirs: Vec<String> = dirs.iter().map(|folder| format!("-{folder}")).collect();
    dirs.join(" ")
}

impl fmt::Display for Sandbox<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "CapabilityBoundingSet={}\n{FIXED_SETTINGS_AT_START}", self.capabilities)?;
        if !self.sees_other_processes {
            writeln!(f, "ProtectProc=invisible")?;
        }
        writeln!(f, "ProtectSystem=strict")?;
        if let Some(folder) = self.inaccessible_dir {
            writeln!(f, "InaccessiblePaths=-{folder}")?;
        }
        match self.writable_paths {
            WritablePaths::Nowhere => {}
            WritablePaths::Dirs(dirs) => writeln!(f, "ReadWritePaths={}", join_as_ignore_if_missing_paths(dirs))?,
            WritablePaths::AllOfRunDir => writeln!(f, "ReadWritePaths=/run")?,
            WritablePaths::Everywhere => writeln!(f, "ProtectSystem=no")?,
        }
        if let Some(programs) = &self.allowed_programs {
            if let Some(comment) = programs.unit_file_comment {
                writeln!(f, "{comment}")?;
            }
            writeln!(
                f,
                "NoExecPaths=/ {} {WRITABLE_MOUNTS_TO_MAKE_NOEXEC}",
                join_as_ignore_if_missing_paths(programs.no_exec_dirs)
            )?;
            let system_paths = if programs.allows_system_programs { "/usr -/bin -/sbin" } else { "/bin/sh" };
            let extra_path =
                programs.extra_program_or_dir.map(|extra_path| format!(" {extra_path}")).unwrap_or_default();
            writeln!(f, "ExecPaths={system_paths}{extra_path} {LIBRARY_DIRS}")?;
        }
        if self.removes_ipc_objects_on_stop {
            writeln!(f, "RemoveIPC=yes")?;
        }
        writeln!(f, "RestrictAddressFamilies={}\n{FIXED_SETTINGS_AT_END}", self.address_families)
    }
}
