//! Local machines in separate networks, for tests that need real systemd, sshd, NAT and distance.
//!
//! A [`Lab`] is some [`Site`]s joined by a simulated internet (203.0.113.0/24, a range for documentation). A site is a
//! private network behind a NAT router, and sites may use the same private range. A host is a container with systemd as
//! its process 1, its own network namespace and an overlay over one shared Debian root, or else a virtual machine.
//! Terraform runs in the *controller*: a network namespace on that internet which sees this machine's files.
//!
//! Everything needs root; `tests/setup` installs what it needs. Code map:
//!
//! * [`spec`]: the description of a lab; pure data.
//! * `network`: namespaces, routers, NAT rules. `wan`: the state of the links between sites, and `packet_delay` the
//!   process or thread that delays packets (kernels of CI machines often have no netem).
//! * `image`: the shared Debian root. `machine`: boot, power, processes inside a host. `root_disk`: a disk that a power
//!   cut harms. `disk`: one that is slow. `vm`: a host that qemu runs. `cgroup`, `command`: their building blocks.
//! * [`Lab`]: starts all of it, operates it, takes it down.
//! * [`offline`]: the namespace without a way out in which tests run. `required_roots`: the roots that have to be built
//!   before that.

mod cgroup;
mod command;
mod disk;
mod host_quirks;
mod image;
mod lab;
mod machine;
pub mod needs;
mod network;
pub mod offline;
mod operate;
mod packet_delay;
mod required_roots;
mod root_disk;
pub mod spec;
mod vm;
mod wan;

pub use command::Output;
pub use host_quirks::HostQuirk;
pub use image::{build_root, cache_dir, private_key_file};
pub use lab::Lab;
pub use packet_delay::delay_packets;
pub use required_roots::systems_of_tests;
pub use spec::{FileSystem, Hairpin, HostSpec, Init, Ipv6Addresses, LabSpec, PublicAccess, Site, System};
pub use wan::{CONTROLLER, Delay};

/// The password of the users `admin`, `ops` and `guest` on every host, for SSH and (for `ops`) for sudo.
pub const PASSWORD: &str = "lab-password";
