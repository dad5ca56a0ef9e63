//! Collects facts about a machine.

use std::net::IpAddr;
use std::time::SystemTime;

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};

use super::clock_offset::ClockOffset;
use super::connection::pool::Host;
use super::connection::shell_tunnel;
use super::errors::RunError;
use super::init::{self, InitSystem};
use super::output::ScriptOutput;
use super::script::Script;
use super::server_text_sanitizing;
use crate::ambient::clock;

/// How many unsupported sandbox settings are taken from a server.
const MAX_SANDBOX_SETTINGS: usize = 50;
const IDENTITY_DIGEST_BYTES: usize = 8;

/// The facts that a machine reports about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostFacts {
    /// `ID` of `/etc/os-release`: `debian`, `rhel`, `alpine`, … Empty if it is missing.
    pub os_id: String,
    /// `VERSION_ID` of `/etc/os-release`. Empty where there is none.
    pub os_version: String,
    /// `PRETTY_NAME` of `/etc/os-release`. Empty where there is none.
    pub os_name: String,
    /// The CPU architecture as etcd's releases name it: `amd64`, `arm64`, `ppc64le`, `s390x` or `riscv64`. For others,
    /// the output of `uname -m`.
    pub arch: String,
    /// The kernel release, from `uname -r`.
    pub kernel: String,
    pub init_system: InitSystem,
    /// The sandbox settings of a service that the server can't apply. `None` if they could not be tested.
    pub unsupported_sandbox_settings: Option<Vec<String>>,
    /// Whether [`Host::open_tunnel`] works on this server.
    pub supports_tcp_tunnels: bool,
    pub hostname: String,
    /// Identifies the machine: a digest of its machine ID, its hardware's UUID, and the times at which its ID and host
    /// keys were written. It outlives a reboot. It changes with the machine, also if an image brings the ID along and
    /// cloud-init gives it the old host key.
    pub machine_identity_digest: String,
    /// Addresses of all interfaces, loopback included.
    pub addresses: Vec<IpAddr>,
    /// The subset of `addresses` that is not stable: those of the loopback interface, of containers and services, and
    /// temporary ones.
    pub loopback_and_temporary_addresses: Vec<IpAddr>,
    /// The server's clock minus the local clock, in milliseconds.
    pub clock_offset_ms: i64,
    /// The maximum error of `clock_offset_ms`: half of the network round trip, plus one second if the server's `date`
    /// prints no fractions.
    pub clock_uncertainty_ms: i64,
    /// The state of cloud-init; `None` if the machine has none.
    pub cloud_init: Option<CloudInitStatus>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloudInitStatus {
    /// cloud-init is still running for this boot, so callers should wait.
    Running,
    /// cloud-init has finished, with or without errors.
    Done,
    /// cloud-init is installed, but does not run on this server.
    Disabled,
}

impl Host {
    /// Collects the server's facts, such as its OS, init system and addresses, with one script.
    pub async fn facts(&self) -> Result<HostFacts, RunError> {
        let output = self.run_checked(&facts_script()).await?;
        let mut facts = parse(&output, clock::system_time());
        // Most machines have bash and ten sessions. They are spared the round trips.
        if output.value("few_means").is_some() {
            let (ssh, _) = self.connection_and_sudo_settings().await?;
            facts.supports_tcp_tunnels = shell_tunnel::can_open_tunnels(&ssh).await;
        }
        Ok(facts)
    }

    /// Queries only the addresses of the server's interfaces, without the other facts.
    pub async fn interface_addresses(&self) -> Result<Vec<IpAddr>, RunError> {
        let script = Script::new("asking the machine for its addresses").line(INTERFACE_ADDRESSES_SCRIPT);
        Ok(interface_addresses(&self.run_checked(&script).await?))
    }

    /// Queries only [`HostFacts::machine_identity_digest`], without the other facts.
    pub async fn query_machine_identity_digest(&self) -> Result<String, RunError> {
        let script = Script::new("asking the machine for its identity").line(MACHINE_IDENTITY_SCRIPT);
        Ok(machine_identity_digest(&self.run_checked(&script).await?))
    }
}

const MACHINE_IDENTITY_SCRIPT: &str = r#"tell_first_line machine_id /etc/machine-id
tell_first_line product_uuid /sys/class/dmi/id/product_uuid
tell installed "$(stat -c %Y /etc/machine-id /etc/ssh/ssh_host_*_key 2>/dev/null | tr '\n' ' ')"
"#;
const INTERFACE_ADDRESSES_SCRIPT: &str = concat!(include_str!("interfaces.sh"), include_str!("addresses.sh"));

/// Builds the script that reports a server's facts, using only commands that busybox has. It reads cloud-init's files
/// directly, since `cloud-init status` starts Python and takes a second. In a container without namespaces, the sandbox
/// test starts 16 services, which can take more than 30 s on a busy server.
fn facts_script() -> Script {
    Script::new("asking the machine about itself").line(
        r#"set +e
tell date_first "$(date +%s.%N)"
if [ -r /etc/os-release ]; then
  ( . /etc/os-release; tell os_id "${ID-}"; tell os_version "${VERSION_ID-}"; tell os_name "${PRETTY_NAME-}" )
fi
tell machine "$(uname -m)"
read -r kernel </proc/sys/kernel/osrelease && tell kernel "$kernel"
read -r hostname </proc/sys/kernel/hostname && tell hostname "$hostname"
"#,
    )
    .line(MACHINE_IDENTITY_SCRIPT)
    .line(init::DETECT_INIT_SYSTEM_SCRIPT)
    .line(
        r#"if ! command -v bash >/dev/null || grep -qsiE '^[[:space:]]*MaxSessions[[:space:]=]+[0-3]([^0-9]|$)' /etc/ssh/sshd_config /etc/ssh/sshd_config.d/*; then tell few_means yes; fi
"#,
    )
    .line(init::PROBE_SANDBOX_SUPPORT_SCRIPT)
    .line(INTERFACE_ADDRESSES_SCRIPT)
    .line(
        r#"if [ -e /run/cloud-init/disabled ]; then tell cloud_init disabled
elif [ -e /var/lib/cloud/instance/boot-finished ] || [ -e /run/cloud-init/result.json ]; then tell cloud_init done
elif [ -d /run/cloud-init ]; then tell cloud_init running
fi
tell date_last "$(date +%s.%N)"
exit 0"#,
    )
}

/// Parses the addresses of a server's interfaces from the output of `interfaces.sh` or `addresses.sh`.
pub fn interface_addresses(output: &ScriptOutput) -> Vec<IpAddr> {
    parse_addresses(output, "address")
}

fn parse_addresses(output: &ScriptOutput, key: &str) -> Vec<IpAddr> {
    let parse_without_zone = |address: &str| address.split('%').next()?.parse().ok();
    output.values(key).filter_map(parse_without_zone).collect()
}

/// Parses the output of the facts script. `received` is the local time at which the output arrived.
fn parse(output: &ScriptOutput, received: SystemTime) -> HostFacts {
    let text = |key| output.value(key).unwrap_or_default().trim().to_owned();
    let clock = ClockOffset::from_script_start_and_end_times(output, received)
        .unwrap_or(ClockOffset { server_minus_local_ms: 0, uncertainty_ms: i64::MAX });
    HostFacts {
        os_id: text("os_id"),
        os_version: text("os_version"),
        os_name: text("os_name"),
        arch: etcd_architecture_name(&text("machine")),
        kernel: text("kernel"),
        init_system: InitSystem::from_output(output),
        unsupported_sandbox_settings: output.value("sandbox_omits").map(|settings| {
            settings.split_whitespace().take(MAX_SANDBOX_SETTINGS).map(server_text_sanitizing::sanitize_name).collect()
        }),
        supports_tcp_tunnels: true,
        hostname: text("hostname"),
        machine_identity_digest: machine_identity_digest(output),
        addresses: interface_addresses(output),
        loopback_and_temporary_addresses: parse_addresses(output, "passing"),
        clock_offset_ms: clock.server_minus_local_ms,
        clock_uncertainty_ms: clock.uncertainty_ms,
        cloud_init: match output.value("cloud_init") {
            Some("running") => Some(CloudInitStatus::Running),
            Some("done") => Some(CloudInitStatus::Done),
            Some("disabled") => Some(CloudInitStatus::Disabled),
            _ => None,
        },
    }
}

/// Hashes the reported machine ID, hardware UUID and installation times. It is a digest because machine-id(5) asks to
/// keep the ID itself confidential.
fn machine_identity_digest(output: &ScriptOutput) -> String {
    let parts = ["machine_id", "product_uuid", "installed"].map(|key| output.value(key).unwrap_or_default().trim());
    HEXLOWER.encode(&Sha256::digest(parts.join(" "))[..IDENTITY_DIGEST_BYTES])
}

fn etcd_architecture_name(machine: &str) -> String {
    match machine {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
    .to_owned()
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, UNIX_EPOCH};

    fn script_output(stdout: &str, elapsed_ms: u64) -> ScriptOutput {
        let mut output = ScriptOutput::from_reported_lines(stdout);
        output.elapsed = Duration::from_millis(elapsed_ms);
        output
    }

    fn time_from_unix_millis(ms: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(ms)
    }

    #[test]
    fn transient_addresses_are_recognized() {
        let shown = "1: lo: <LOOPBACK,UP>\n    inet 127.0.0.1/8 scope host lo\n    inet6 ::1/128 scope host\n\
                     2: eth0@if3: <BROADCAST>\n    inet 10.0.0.11/24 brd 10.0.0.255 scope global eth0\n    \
                     inet6 2001:db8::77/64 scope global temporary dynamic\n    inet6 2001:db8::11/64 scope global dynamic\n\
                     3: docker0: <NO-CARRIER>\n    inet 172.17.0.1/16 scope global docker0\n";
        let script =
            format!("{}\nip() {{ printf '%s' '{shown}'; }}\n{INTERFACE_ADDRESSES_SCRIPT}", include_str!("answers.sh"));
        let ran = std::process::Command::new("sh").args(["-euc", &script]).output().unwrap();
        let output = ScriptOutput::from_reported_lines(&String::from_utf8(ran.stdout).unwrap());
        let all = interface_addresses(&output);
        let passing = parse_addresses(&output, "passing");
        let stays: Vec<String> = all.iter().filter(|one| !passing.contains(one)).map(ToString::to_string).collect();
        assert_eq!((all.len(), stays), (6, vec!["10.0.0.11".to_owned(), "2001:db8::11".to_owned()]));
    }

    #[test]
    fn facts_of_debian_are_parsed() {
        let facts = parse(
            &script_output(
                "date_first=1700000005.000000000\nos_id=debian\nos_version=12\nos_name=Debian GNU/Linux 12 (bookworm)\nmachine=x86_64\nkernel=6.1.0\nhostname=a1\ninit=systemd\nsystemd=252\naddress[]=127.0.0.1\naddress[]=10.0.0.11\naddress[]=100.64.77.1\npassing[]=127.0.0.1\npassing[]=100.64.77.1\naddress[]=::1\naddress[]=fe80::1\ncloud_init=running\ndate_last=1700000005.020000000\n",
                120,
            ),
            time_from_unix_millis(1_700_000_000_070),
        );
        assert_eq!((facts.os_id.as_str(), facts.arch.as_str(), facts.hostname.as_str()), ("debian", "amd64", "a1"));
        assert_eq!(facts.init_system, InitSystem::Systemd { version: 252 });
        assert!(facts.addresses.contains(&"10.0.0.11".parse().expect("an address")));
        assert_eq!(facts.addresses.len(), 5);
        assert_eq!(facts.loopback_and_temporary_addresses.len(), 2);
        assert_eq!(facts.cloud_init, Some(CloudInitStatus::Running));
        // 120 ms, of which 20 in the script: 50 ms on the way back. The host wrote 5.020 when we had 0.020.
        assert_eq!((facts.clock_offset_ms, facts.clock_uncertainty_ms), (5000, 51));
    }

    #[test]
    fn facts_of_a_minimal_busybox_are_parsed() {
        let facts = parse(
            &script_output("date_first=1700000000.%N\nmachine=aarch64\ninit=init\ndate_last=1700000000.%N\n", 10),
            time_from_unix_millis(1_700_000_000_005),
        );
        assert_eq!(
            (facts.arch.as_str(), facts.init_system, facts.cloud_init),
            ("arm64", InitSystem::Unsupported("init".to_owned()), None)
        );
        assert_eq!((facts.clock_offset_ms, facts.clock_uncertainty_ms), (0, 1006));
    }

    #[test]
    fn the_script_runs_in_every_shell() {
        for shell in crate::host::installed_shells_for_tests() {
            let ran = std::process::Command::new(shell[0])
                .args(&shell[1..])
                .arg("-c")
                .arg(facts_script().render(crate::host::init::ScriptInitSystem::Systemd))
                .output()
                .expect("the shell runs");
            let facts = parse(&script_output(&String::from_utf8_lossy(&ran.stdout), 0), SystemTime::now());
            assert!(!facts.kernel.is_empty() && !facts.arch.is_empty(), "{shell:?}: {facts:?}");
            assert!(facts.addresses.contains(&"127.0.0.1".parse().expect("an address")), "{shell:?}: {facts:?}");
            assert!(facts.clock_offset_ms.abs() < 5000, "{shell:?}: {facts:?}");
        }
    }
}
