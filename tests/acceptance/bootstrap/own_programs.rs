//! The user's own etcd in the folder where the provider installs its programs: only the provider's are replaced and deleted.

use anyhow::Result;
use etcd_lab::{Builder, Lab, cache_folder};

use crate::harness::configuration::{Configuration, quoted};
use crate::harness::outside::on;
use crate::harness::terraform::Terraform;
use crate::prefix;

const OLD: &str = "3.5.30";
const NEW: &str = "3.6.16";
const PLACE: &str = "/usr/local/lib/etcd";

fn files(lab: &Lab) -> Result<Vec<String>> {
    let found = on(lab, "a1", &format!("find {PLACE} -type f -printf '%P\\n' | sort"))?;
    Ok(found.lines().map(str::to_owned).collect())
}

fn one(lab: &Lab, version: &str, binary: &str) -> Result<String> {
    let one = Configuration::new(lab, &["a1"], version)?.member("on_destroy", quoted("delete_data"));
    Ok(one.member("binary", format!("{{ {binary} }}")).render())
}

fn own(lab: &Lab, version: &str) -> Result<String> {
    on(
        lab,
        "a1",
        &format!("install -D /opt/etcd/{version}/etcd {PLACE}/{version}/etcd"),
    )?;
    one(lab, version, &format!("host_path = \"{PLACE}/{version}\""))
}

fn uploaded(lab: &Lab, version: &str) -> Result<String> {
    let local = cache_folder().join("etcd").join(version).join("etcd");
    one(
        lab,
        version,
        &format!("upload = {}", quoted(&local.display().to_string())),
    )
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_users_etcd_outlasts_an_upgrade_an_archive_and_a_destroy() -> Result<()> {
    let lab = Builder::standard(&prefix("own-etcd")).only(&["a1"]).up()?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let both = [format!("{OLD}/etcd"), format!("{NEW}/etcd")];
    terraform.converge(&own(&lab, OLD)?)?;
    terraform.converge(&own(&lab, NEW)?)?;
    assert_eq!(files(&lab)?, both);

    let archive = format!(
        "url = \"http://127.0.0.1:9/etcd.tar.gz\", sha256 = \"{}\"",
        "0".repeat(64)
    );
    terraform.write("main.tf", &one(&lab, NEW, &archive)?)?;
    terraform.refuses(&[&format!("{PLACE}/{NEW}/etcd"), "binary.host_path"])?;
    terraform.destroy()?;
    assert_eq!(files(&lab)?, both);
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn uploads_go_also_without_their_mark_and_the_users_files_stay() -> Result<()> {
    let lab = Builder::standard(&prefix("own-beside")).only(&["a1"]).up()?;
    let terraform = Terraform::new(&lab, "1.11")?;
    // As an earlier version of the provider has left it, with a tool that the user has added.
    let age = |version: &str| {
        let script = format!("cd {PLACE}/{version} && rm -f .uploaded && cp /opt/etcd/{version}/etcdctl .");
        on(&lab, "a1", &script)
    };
    terraform.converge(&uploaded(&lab, OLD)?)?;
    age(OLD)?;
    terraform.converge(&uploaded(&lab, NEW)?)?;
    age(NEW)?;
    terraform.destroy()?;
    assert_eq!(files(&lab)?, [format!("{OLD}/etcdctl"), format!("{NEW}/etcdctl")]);

    // The user takes an upload over.
    terraform.converge(&uploaded(&lab, NEW)?)?;
    terraform.converge(&own(&lab, NEW)?)?;
    terraform.destroy()?;
    let left = [
        format!("{OLD}/etcdctl"),
        format!("{NEW}/etcd"),
        format!("{NEW}/etcdctl"),
    ];
    assert_eq!(files(&lab)?, left);
    Ok(())
}
