//! `terraform init` installs a release from a registry, and from mirrors, as it does for users.
//!
//! The registry is a directory that is served over TLS on loopback. `.release/build` makes the release from the program
//! that the tests were built with. `RELEASE=FOLDER` tries a real one, such as the release workflow makes.

mod release;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, ensure};
use etcd_lab::{Lab, LabSpec, private_key_file};
use tempfile::TempDir;

use crate::harness::configuration::hcl_string;
use crate::harness::https_server::{HttpsServer, serve};
use crate::harness::observe::{assert_one_cluster, leftovers};
use crate::harness::terraform::tested_cli_versions;
use crate::harness::user::{FreshUser, stdout_of};
use crate::lab_prefix;
use release::{Signer, VERSION, archive_checksums, build_release, local_platform, publish};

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
    server: HttpsServer,
    signer: Signer,
}

impl Registry {
    fn new() -> Result<Self> {
        let root = tempfile::Builder::new().prefix("registry-").tempdir()?;
        let signer = Signer::new(root.path().join("keys"))?;
        let public = root.path().join("public");
        build_release(&public.join("files"), &signer)?;
        let server = serve(&public, &root.path().join("authority.pem"))?;
        publish(&public, &server.url, &signer)?;
        Ok(Self { root, server, signer })
    }

    fn public_dir(&self) -> PathBuf {
        self.root.path().join("public")
    }

    /// A user with the test's configuration and these Terraform settings, who trusts the registry's CA.
    fn user_with_settings(&self, minor: &str, settings: &str) -> Result<FreshUser> {
        let user = FreshUser::new(minor, settings)?.trusting_ca(&self.server.ca_file);
        fs::write(user.work_dir().join("main.tf"), CONFIGURATION)?;
        Ok(user)
    }

    /// A user whose Terraform uses this registry in place of the public ones.
    fn user_of_registry(&self, minor: &str) -> Result<FreshUser> {
        let host = |name: &str| {
            let services = format!("\"providers.v1\" = \"{}v1/providers/\"", self.server.url);
            format!("host \"{name}\" {{\n  services = {{ {services} }}\n}}\n")
        };
        self.user_with_settings(minor, &(host("registry.terraform.io") + &host("registry.opentofu.org")))
    }

    /// Checks that `terraform init` fails with a message that contains `why`.
    fn assert_init_fails(&self, minor: &str, why: &str) -> Result<()> {
        let output = self.user_of_registry(minor)?.terraform_command(&["init", "-no-color"]).output()?;
        let words = String::from_utf8_lossy(&output.stderr).replace(['│', '\n'], " ");
        let words = words.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(!output.status.success() && words.contains(why), "{minor}: {words}");
        Ok(())
    }
}

fn check_install_from_registry(registry: &Registry, minor: &str) -> Result<()> {
    let user = registry.user_of_registry(minor)?;
    let output = user.run_terraform(&["init", "-no-color"])?;
    let signed = format!("signed, key ID {})", registry.signer.key_id());
    ensure!(output.contains(&signed), "{minor}: {output}");
    // The installed provider responds to Terraform.
    let schema = user.run_terraform(&["providers", "schema", "-json"])?;
    ensure!(schema.contains("\"etcd_member\""), "{schema}");
    let archives = archive_checksums(&registry.public_dir().join("files"))?;
    let lock = || fs::read_to_string(user.work_dir().join(".terraform.lock.hcl"));
    for (platform, sum) in &archives {
        let lock = lock()?;
        ensure!(lock.contains(&format!("\"zh:{sum}\"")), "{minor}: {platform} is not in {lock}");
    }

    // A team whose machines differ.
    let mut command = user.terraform_command(&["providers", "lock"]);
    stdout_of(command.args(archives.keys().map(|platform| format!("-platform={platform}"))))?;
    let lock = lock()?;
    ensure!(lock.matches("\"h1:").count() == archives.len(), "{minor}: {lock}");
    Ok(())
}

/// Checks that a directory from `terraform providers mirror` works both as a filesystem mirror and as a network mirror.
fn check_install_from_mirrors(registry: &Registry, minor: &str) -> Result<()> {
    let name = format!("mirror-{minor}");
    let mirror = registry.public_dir().join(&name).display().to_string();
    let platform = format!("-platform={}", local_platform());
    registry.user_of_registry(minor)?.run_terraform(&["providers", "mirror", &platform, &mirror])?;
    let ways = [
        format!("filesystem_mirror {{\n    path = {mirror:?}\n  }}"),
        format!("network_mirror {{\n    url = \"{}{name}/\"\n  }}", registry.server.url),
    ];
    for way in ways {
        let user = registry.user_with_settings(minor, &format!("provider_installation {{\n  {way}\n}}\n"))?;
        user.run_terraform(&["init", "-no-color"])?;
    }
    Ok(())
}

#[test]
fn a_release_is_installed_from_a_registry_and_from_mirrors() -> Result<()> {
    let registry = Registry::new()?;
    for minor in tested_cli_versions() {
        check_install_from_registry(&registry, minor)?;
        check_install_from_mirrors(&registry, minor)?;
    }

    // The registry names another key than the one that signed.
    let stranger = Signer::new(registry.root.path().join("stranger"))?;
    publish(&registry.public_dir(), &registry.server.url, &stranger)?;
    tested_cli_versions().try_for_each(|minor| registry.assert_init_fails(minor, "signature"))?;

    // An archive was changed after it was signed.
    publish(&registry.public_dir(), &registry.server.url, &registry.signer)?;
    let archive = format!("files/terraform-provider-etcd_{VERSION}_{}.zip", local_platform());
    let archive = registry.public_dir().join(archive);
    let mut bytes = fs::read(&archive)?;
    bytes.push(0);
    fs::write(&archive, bytes)?;
    tested_cli_versions().try_for_each(|minor| registry.assert_init_fails(minor, "checksum"))
}

/// The user has three servers and Terraform, but no compiler or any other program.
#[test]
fn the_quickstarts_cluster_forms_with_what_a_registry_has() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("registry")).only_hosts(&hosts).start()?;
    // The registry is on the machine that runs Terraform, and a thread that goes there does not come back.
    std::thread::scope(|scope| {
        let forms = scope.spawn(|| {
            lab.enter_controller()?;
            run_quickstart(&lab, &hosts)
        });
        forms.join().map_err(|_| anyhow!("it panicked"))?
    })
}

fn run_quickstart(lab: &Lab, hosts: &[&str]) -> Result<()> {
    let registry = Registry::new()?;
    let user = registry.user_of_registry("1.11")?;
    for file in ["main.tf", "variables.tf", "outputs.tf"] {
        let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/quickstart");
        fs::copy(example.join(file), user.work_dir().join(file))?;
    }
    // The settings that the lab needs and real servers don't.
    let [key, known] = [private_key_file(), lab.known_hosts_file()].map(|path| hcl_string(&path.display().to_string()));
    let own = "etcd_binary = { host_path = \"/opt/etcd/3.7.5\" }";
    let variables = format!("private_key_file = {key}\nknown_hosts_file = {known}\n{own}\n");
    fs::write(user.work_dir().join("terraform.tfvars"), variables)?;
    for step in [
        &["init", "-no-color"][..],
        &["apply", "-auto-approve", "-no-color"],
        &["plan", "-detailed-exitcode", "-no-color"],
    ] {
        stdout_of(user.terraform_command(step).env("PATH", ""))?;
    }
    assert_one_cluster(lab, hosts)?;
    stdout_of(user.terraform_command(&["destroy", "-auto-approve", "-no-color"]).env("PATH", ""))?;
    for host in hosts {
        let left = leftovers(lab, host)?;
        ensure!(left.is_empty(), "left on {host}: {left}");
    }
    Ok(())
}
