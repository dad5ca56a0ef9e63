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
//! * [`needs`], `cache`, [`Fixture`] and [`free_port`]: what a test finds on this machine. Only these compile on other systems too.

mod cache;
#[cfg(target_os = "linux")]
mod cgroup;
#[cfg(target_os = "linux")]
mod command;
#[cfg(target_os = "linux")]
mod disk;
mod fixture;
#[cfg(target_os = "linux")]
mod host_quirks;
#[cfg(target_os = "linux")]
mod image;
#[cfg(target_os = "linux")]
mod lab;
#[cfg(target_os = "linux")]
mod machine;
pub mod needs;
#[cfg(target_os = "linux")]
mod network;
#[cfg(target_os = "linux")]
pub mod offline;
#[cfg(target_os = "linux")]
mod operate;
#[cfg(target_os = "linux")]
mod packet_delay;
mod port;
#[cfg(target_os = "linux")]
mod required_roots;
#[cfg(target_os = "linux")]
mod root_disk;
#[cfg(target_os = "linux")]
pub mod spec;
#[cfg(target_os = "linux")]
mod vm;
#[cfg(target_os = "linux")]
mod wan;

pub use cache::cache_dir;
#[cfg(target_os = "linux")]
pub use command::Output;
pub use fixture::Fixture;
#[cfg(target_os = "linux")]
pub use host_quirks::HostQuirk;
#[cfg(target_os = "linux")]
pub use image::{build_root, private_key_file};
#[cfg(target_os = "linux")]
pub use lab::Lab;
#[cfg(target_os = "linux")]
pub use packet_delay::delay_packets;
pub use port::free_port;
#[cfg(target_os = "linux")]
pub use required_roots::systems_of_tests;
#[cfg(target_os = "linux")]
pub use spec::{FileSystem, Hairpin, HostSpec, Init, Ipv6Addresses, LabSpec, PublicAccess, Site, System};
#[cfg(target_os = "linux")]
pub use wan::{CONTROLLER, Delay};

/// The password of the users `admin`, `ops` and `guest` on every host, for SSH and (for `ops`) for sudo.
pub const PASSWORD: &str = "lab-password";
