//! The user's own etcd is in the directory where the provider installs its binaries. Only the provider's binaries are
//! replaced and deleted.

use anyhow::Result;
use etcd_lab::{Lab, LabSpec, cache_dir};

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::observe::run_on;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const OLD_VERSION: &str = "3.5.30";
const NEW_VERSION: &str = "3.6.16";
const INSTALL_DIR: &str = "/usr/local/lib/etcd";

fn installed_files(lab: &Lab) -> Result<Vec<String>> {
    let found = run_on(lab, "a1", &format!("find {INSTALL_DIR} -type f -printf '%P\\n' | sort"))?;
    Ok(found.lines().map(str::to_owned).collect())
}

fn single_member_config(lab: &Lab, version: &str, binary: &str) -> Result<String> {
    let one = Configuration::new(lab, &["a1"], version)?.with_member("on_destroy", hcl_string("delete_data"));
    Ok(one.with_member("binary", format!("{{ {binary} }}")).render())
}

fn config_with_user_binary(lab: &Lab, version: &str) -> Result<String> {
    run_on(lab, "a1", &format!("install -D /opt/etcd/{version}/etcd {INSTALL_DIR}/{version}/etcd"))?;
    single_member_config(lab, version, &format!("host_path = \"{INSTALL_DIR}/{version}\""))
}

fn config_with_upload(lab: &Lab, version: &str) -> Result<String> {
    let local = cache_dir().join("etcd").join(version).join("etcd");
    single_member_config(lab, version, &format!("upload = {}", hcl_string(&local.display().to_string())))
}

#[test]
fn the_users_etcd_outlasts_an_upgrade_an_archive_and_a_destroy() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("own-etcd")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let both = [format!("{OLD_VERSION}/etcd"), format!("{NEW_VERSION}/etcd")];
    terraform.converge(&config_with_user_binary(&lab, OLD_VERSION)?)?;
    terraform.converge(&config_with_user_binary(&lab, NEW_VERSION)?)?;
    assert_eq!(installed_files(&lab)?, both);

    let archive = format!("url = \"http://127.0.0.1:9/etcd.tar.gz\", sha256 = \"{}\"", "0".repeat(64));
    terraform.write_file("main.tf", &single_member_config(&lab, NEW_VERSION, &archive)?)?;
    terraform.assert_apply_fails_with(&[&format!("{INSTALL_DIR}/{NEW_VERSION}/etcd"), "binary.host_path"])?;
    terraform.destroy()?;
    assert_eq!(installed_files(&lab)?, both);
    Ok(())
}

#[test]
fn unmarked_uploads_are_deleted_and_the_users_files_stay() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("own-beside")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.11")?;
    // As an earlier version of the provider has left it, with a tool that the user has added.
    let age = |version: &str| {
        let script = format!("cd {INSTALL_DIR}/{version} && rm -f .uploaded && cp /opt/etcd/{version}/etcdctl .");
        run_on(&lab, "a1", &script)
    };
    terraform.converge(&config_with_upload(&lab, OLD_VERSION)?)?;
    age(OLD_VERSION)?;
    terraform.converge(&config_with_upload(&lab, NEW_VERSION)?)?;
    age(NEW_VERSION)?;
    terraform.destroy()?;
    assert_eq!(installed_files(&lab)?, [format!("{OLD_VERSION}/etcdctl"), format!("{NEW_VERSION}/etcdctl")]);

    // The user takes an upload over.
    terraform.converge(&config_with_upload(&lab, NEW_VERSION)?)?;
    terraform.converge(&config_with_user_binary(&lab, NEW_VERSION)?)?;
    terraform.destroy()?;
    let left = [format!("{OLD_VERSION}/etcdctl"), format!("{NEW_VERSION}/etcd"), format!("{NEW_VERSION}/etcdctl")];
    assert_eq!(installed_files(&lab)?, left);
    Ok(())
}

#[test]
fn a_host_path_may_lead_through_a_symbolic_link() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("linked-etcd")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let configuration = single_member_config(&lab, NEW_VERSION, "host_path = \"/opt/mine/current\"")?;
    for directory in ["one", "two"] {
        let copy = format!("mkdir -p /opt/mine; cp -r /opt/etcd/{NEW_VERSION}/. /opt/mine/{directory}");
        run_on(&lab, "a1", &format!("{copy}; ln -sfn {directory} /opt/mine/current"))?;
        terraform.converge(&configuration)?;
        let running = run_on(&lab, "a1", "readlink /proc/$(systemctl show --value -p MainPID etcd-main)/exe")?;
        assert_eq!(running.trim(), format!("/opt/mine/{directory}/etcd"));
    }
    Ok(())
}
