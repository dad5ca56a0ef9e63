//! k3s by its version alone. Each host has a mirror of the releases on its own loopback address, under the name
//! github.com.

use super::*;
use crate::harness::doc_page::PageSection;
use crate::harness::observe::run_on;

const HOSTS: [&str; 2] = ["a1", "a2"];
const MIRROR_RELEASES_DIR: &str = "/srv/mirror/k3s-io/k3s/releases/download";

/// Starts a mirror of k3s' releases on the host. It uses `openssl s_server -HTTP`, so each file is a whole HTTP
/// response.
fn start_mirror(lab: &Lab, host: &str) -> Result<()> {
    let script = "set -e; mkdir -p /srv/mirror; cd /srv/mirror; echo '127.0.0.1 github.com' >>/etc/hosts
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -out cert -subj /CN=github.com \
          -addext subjectAltName=DNS:github.com 2>/dev/null
        cat cert >>/etc/ssl/certs/ca-certificates.crt
        systemd-run --unit=mirror --working-directory=/srv/mirror openssl s_server -quiet -HTTP -accept 127.0.0.1:443 -cert cert -key key";
    run_on(lab, host, script)?;
    eventually("the mirror listens", || Ok(lab.exec(host, "nc -z 127.0.0.1 443")?.success()))
}

/// Publishes the stand-in on the host's mirror as `version`, which is appended to the binary for it to report. The
/// command `sum` prints the checksum that the release claims.
fn publish_release(lab: &Lab, host: &str, version: &str, sum: &str) -> Result<()> {
    let dir = format!("{MIRROR_RELEASES_DIR}/{}", version.replace('+', "%2B"));
    let script = format!(
        r"set -e; mkdir -p {dir}; cd {dir}; {{ cat {K3S_BINARY}; printf '\nversion:{version}'; }} >program
        case $(uname -m) in x86_64) arch=amd64 name=k3s ;; *) arch=arm64 name=k3s-arm64 ;; esac
        ok() {{ printf 'HTTP/1.0 200 OK\r\n\r\n'; }}
        {{ ok; cat program; }} >$name
        {{ ok; printf '%064d  k3s-airgap-images-%s.tar\n%s  %s\n' 0 $arch $({sum} | cut -c 1-64) $name; }} >sha256sum-$arch.txt"
    );
    run_on(lab, host, &script).map(drop)
}

#[test]
fn a_version_alone_installs_and_upgrades_k3s() -> Result<()> {
    let lab = k3s_lab("k3s-release", &HOSTS)?;
    let (first, next) = ("v1.36.3+k3s1", "v1.36.4+k3s1");
    for host in HOSTS {
        start_mirror(&lab, host)?;
        publish_release(&lab, host, first, "sha256sum program")?;
        let missing = format!("{MIRROR_RELEASES_DIR}/v1.36.9%2Bk3s1");
        let response = r"printf 'HTTP/1.0 404 Not Found\r\n\r\n' | tee sha256sum-amd64.txt sha256sum-arm64.txt";
        run_on(&lab, host, &format!("mkdir {missing}; cd {missing}; {response}"))?;
    }
    let terraform = Terraform::new(&lab, "1.15")?;
    let mut k3s = K3sConfiguration::new(&lab, &HOSTS)?;
    k3s.server_arguments.remove("install");
    let with = |version: &str| k3s.clone().with_server("version", hcl_string(version)).render();
    let mut guide = PageSection::of_page("docs/guides/k3s.md", "A first cluster")?;
    let of_guide = guide.next_block("terraform")?;
    ensure!(of_guide.contains(first) && !of_guide.contains("install"), "{of_guide}");
    terraform.write_config_and_init(&of_guide)?;
    terraform.run(&["validate"])?.ok()?;
    terraform.converge(&with(first))?;

    let installed = || {
        let each = HOSTS.map(|host| run_on(&lab, host, "find /usr/local/lib/etcd-k3s; systemctl show -p MainPID k3s"));
        each.into_iter().collect::<Result<Vec<_>>>()
    };
    let (before, running) = (installed()?, k3s_processes(&lab, &HOSTS)?);
    terraform.write_file("main.tf", &with("v1.36.9+k3s1"))?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("member-step-failed", &["404", "correct `version`"])?;
    assert_eq!(installed()?, before);
    // Only one server gets a wrong program.
    for (right, wrong) in [("a1", "a2"), ("a2", "a1")] {
        run_on(&lab, wrong, "cd /usr/local/lib/etcd-k3s; ls -t | head -n -1 | xargs rm -rf")?;
        publish_release(&lab, right, next, "sha256sum program")?;
        publish_release(&lab, wrong, next, "echo other | sha256sum")?;
        terraform.write_file("main.tf", &with(next))?;
        terraform.run_with_codes("apply", &[])?.expect_refusal("member-step-failed", &["has the SHA-256 sum"])?;
        assert_eq!(k3s_processes(&lab, &HOSTS)?, running);
    }
    publish_release(&lab, "a1", next, "sha256sum program")?;
    terraform.converge(&with(next))?;
    for host in HOSTS {
        ensure!(run_on(&lab, host, "k3s --version; systemctl stop mirror")?.contains(next));
    }

    // Later changes need no download.
    terraform.converge(
        &k3s.clone().with_server("version", hcl_string(next)).with_server("restart_triggers", "{ a = 1 }").render(),
    )?;
    assert_one_cluster(&lab, &HOSTS)?;
    terraform.destroy()?;
    run_on(&lab, "a1", "test ! -e /usr/local/lib/etcd-k3s").map(drop)
}
