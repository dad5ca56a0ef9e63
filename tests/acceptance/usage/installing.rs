//! `terraform init` installs a release from a registry, and from mirrors, as it does for users.
//!
//! The registry is a folder that is served over TLS on loopback. `.release/build` makes the release from the program that the tests were built
//! with. `RELEASE=FOLDER` tries a real one, such as the release workflow makes.

mod release;
mod served;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, ensure};
use etcd_lab::{Builder, Lab, private_key_file};
use tempfile::TempDir;

use crate::harness::configuration::quoted;
use crate::harness::outside::{leftovers, one_cluster};
use crate::harness::terraform::programs;
use crate::harness::user::{User, output};
use crate::prefix;
use release::{Signer, VERSION, archives, here, make, publish};
use served::{Served, serve};

const CONFIGURATION: &str = r#"
terraform {
  required_providers {
    etcd = { source = "crossnet/etcd", version = "~> 0.1" }
  }
}
"#;

/// A registry that has the release.
struct Registry {
    root: TempDir,
    served: Served,
    signer: Signer,
}

impl Registry {
    fn new() -> Result<Self> {
        let root = tempfile::Builder::new().prefix("registry-").tempdir()?;
        let signer = Signer::new(root.path().join("keys"))?;
        let public = root.path().join("public");
        make(&public.join("files"), &signer)?;
        let served = serve(&public, &root.path().join("authority.pem"))?;
        publish(&public, &served.url, &signer)?;
        Ok(Self { root, served, signer })
    }

    fn public(&self) -> PathBuf {
        self.root.path().join("public")
    }

    /// A user with the configuration.
    fn user(&self, minor: &str, settings: &str) -> Result<User> {
        let user = User::new(minor, settings)?.trusting(&self.served.ca_file);
        fs::write(user.work().join("main.tf"), CONFIGURATION)?;
        Ok(user)
    }

    /// One whose Terraform asks this registry in the place of the public ones.
    fn customer(&self, minor: &str) -> Result<User> {
        let host = |name: &str| {
            let services = format!("\"providers.v1\" = \"{}v1/providers/\"", self.served.url);
            format!("host \"{name}\" {{\n  services = {{ {services} }}\n}}\n")
        };
        self.user(minor, &(host("registry.terraform.io") + &host("registry.opentofu.org")))
    }

    /// `terraform init` fails for this reason.
    fn refuses(&self, minor: &str, why: &str) -> Result<()> {
        let said = self.customer(minor)?.command(&["init", "-no-color"]).output()?;
        let words = String::from_utf8_lossy(&said.stderr).replace(['│', '\n'], " ");
        let words = words.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(!said.status.success() && words.contains(why), "{minor}: {words}");
        Ok(())
    }
}

fn installs(registry: &Registry, minor: &str) -> Result<()> {
    let user = registry.customer(minor)?;
    let said = user.terraform(&["init", "-no-color"])?;
    let signed = format!("signed, key ID {})", registry.signer.key_id());
    ensure!(said.contains(&signed), "{minor}: {said}");
    // The installed provider answers Terraform.
    let schema = user.terraform(&["providers", "schema", "-json"])?;
    ensure!(schema.contains("\"etcd_member\""), "{schema}");
    let archives = archives(&registry.public().join("files"))?;
    let lock = || fs::read_to_string(user.work().join(".terraform.lock.hcl"));
    for (platform, sum) in &archives {
        let lock = lock()?;
        ensure!(
            lock.contains(&format!("\"zh:{sum}\"")),
            "{minor}: {platform} is not in {lock}"
        );
    }

    // A team whose machines differ.
    let mut command = user.command(&["providers", "lock"]);
    output(command.args(archives.keys().map(|platform| format!("-platform={platform}"))))?;
    let lock = lock()?;
    ensure!(lock.matches("\"h1:").count() == archives.len(), "{minor}: {lock}");
    Ok(())
}

/// `terraform providers mirror` makes a folder that serves as a mirror in both ways.
fn mirrors(registry: &Registry, minor: &str) -> Result<()> {
    let name = format!("mirror-{minor}");
    let mirror = registry.public().join(&name).display().to_string();
    let platform = format!("-platform={}", here());
    registry
        .customer(minor)?
        .terraform(&["providers", "mirror", &platform, &mirror])?;
    let ways = [
        format!("filesystem_mirror {{\n    path = {mirror:?}\n  }}"),
        format!("network_mirror {{\n    url = \"{}{name}/\"\n  }}", registry.served.url),
    ];
    for way in ways {
        let user = registry.user(minor, &format!("provider_installation {{\n  {way}\n}}\n"))?;
        user.terraform(&["init", "-no-color"])?;
    }
    Ok(())
}

#[test]
fn a_release_is_installed_from_a_registry_and_from_mirrors() -> Result<()> {
    let registry = Registry::new()?;
    for minor in programs() {
        installs(&registry, minor)?;
        mirrors(&registry, minor)?;
    }

    // The registry names another key than the one that signed.
    let stranger = Signer::new(registry.root.path().join("stranger"))?;
    publish(&registry.public(), &registry.served.url, &stranger)?;
    programs().try_for_each(|minor| registry.refuses(minor, "signature"))?;

    // An archive was changed after it was signed.
    publish(&registry.public(), &registry.served.url, &registry.signer)?;
    let archive = format!("files/terraform-provider-etcd_{VERSION}_{}.zip", here());
    let archive = registry.public().join(archive);
    let mut bytes = fs::read(&archive)?;
    bytes.push(0);
    fs::write(&archive, bytes)?;
    programs().try_for_each(|minor| registry.refuses(minor, "checksum"))
}

/// Someone with three servers and Terraform, who has no compiler, and in fact no other program.
#[test]
fn the_quickstarts_cluster_forms_with_what_a_registry_has() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = Builder::standard(&prefix("registry")).only(&hosts).up()?;
    // The registry is on the machine that runs Terraform, and a thread that goes there does not come back.
    std::thread::scope(|scope| {
        let forms = scope.spawn(|| {
            lab.enter_controller()?;
            quickstart(&lab, &hosts)
        });
        forms.join().map_err(|_| anyhow!("it panicked"))?
    })
}

fn quickstart(lab: &Lab, hosts: &[&str]) -> Result<()> {
    let registry = Registry::new()?;
    let user = registry.customer("1.11")?;
    for file in ["main.tf", "variables.tf", "outputs.tf"] {
        let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/quickstart");
        fs::copy(example.join(file), user.work().join(file))?;
    }
    // The settings that the lab needs and real servers don't.
    let [key, known] = [private_key_file(), lab.known_hosts_file()].map(|path| quoted(&path.display().to_string()));
    let own = "etcd_binary = { host_path = \"/opt/etcd/3.6.16\" }";
    let variables = format!("private_key_file = {key}\nknown_hosts_file = {known}\n{own}\n");
    fs::write(user.work().join("terraform.tfvars"), variables)?;
    for step in [
        &["init", "-no-color"][..],
        &["apply", "-auto-approve", "-no-color"],
        &["plan", "-detailed-exitcode", "-no-color"],
    ] {
        output(user.command(step).env("PATH", ""))?;
    }
    one_cluster(lab, hosts)?;
    output(user.command(&["destroy", "-auto-approve", "-no-color"]).env("PATH", ""))?;
    for host in hosts {
        let left = leftovers(lab, host)?;
        ensure!(left.is_empty(), "left on {host}: {left}");
    }
    Ok(())
}
