//! After a clean create of every block a refresh finds nothing changed, and what a plan must know of the founding it knows all the same.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Delay, Lab};

use crate::harness::configuration::{Configuration, STATUS, quoted};
use crate::harness::etcd_version::CHOSEN;
use crate::harness::outside::{eventually, one_cluster};
use crate::harness::terraform::Terraform;
use crate::prefix;
use crate::security::access::ACCESS;

const THREE: [&str; 3] = ["a1", "b1", "c1"];
const ETCD: &str = CHOSEN;
const CERTIFICATE: &str = "resource \"etcd_client_certificate\" \"backup\" {\n  cluster     = etcd_cluster.main\n  common_name = \"backup\"\n}\n";

fn bootstrap_phase(terraform: &Terraform) -> Result<String> {
    let cluster = terraform.attributes("etcd_cluster.main")?;
    Ok(cluster["founding"].as_str().context("no founding")?.to_owned())
}

fn plan(terraform: &Terraform, arguments: &[&str]) -> Result<(String, i32)> {
    let plan = [&["plan", "-input=false", "-no-color", "-detailed-exitcode"], arguments].concat();
    let output = terraform.run(&plan)?;
    Ok((format!("{}{}", output.stdout, output.stderr), output.code))
}

/// All data is gone, as after a disk that was not mounted. The files of the cluster are there.
fn lose_all_data(lab: &Lab) -> Result<()> {
    for host in THREE {
        lab.exec(host, "systemctl stop etcd-main; rm -rf /var/lib/etcd/main/member")?
            .ok()?;
    }
    Ok(())
}

#[test]
fn after_a_create_a_refresh_finds_nothing() -> Result<()> {
    let lab = Builder::standard(&prefix("untouched")).only(&THREE).up()?;
    lab.wan_everywhere(Delay::ms(27.0))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let configuration = Configuration::new(&lab, &THREE, ETCD)?;
    let folder = terraform.work().join("snapshots").display().to_string();
    let snapshot = crate::disasters::snapshots::resource(&format!("  directory = {}", quoted(&folder)));
    // A look at the cluster counts what is written, and with access control on a refresh that tries a password is.
    let access = ACCESS.split_once("data ").context("no data source")?.0;
    let whole = |configuration: &Configuration| configuration.render() + access + CERTIFICATE + &snapshot;
    terraform.configure(&whole(&configuration))?;
    terraform.apply()?;
    let created = std::fs::read_to_string(terraform.work().join("terraform.tfstate"))?;
    // The first one, and a later one.
    terraform.untouched()?;
    terraform.nothing_to_do()?;
    terraform.untouched()?;
    terraform.write("terraform.tfstate", &created)?;
    ensure!(
        bootstrap_phase(&terraform)? == "prepared",
        "{}",
        bootstrap_phase(&terraform)?
    );

    // The state is from before the founding. The provider still detects the founding: by the refresh, or else by asking the servers.
    let other = configuration.clone().cluster("name", quoted("other")).render();
    terraform.write("main.tf", &other)?;
    for arguments in [&[][..], &["-refresh=false"]] {
        let (said, code) = plan(&terraform, arguments)?;
        ensure!(
            code == 1 && said.contains("Code: cluster-identity-changed"),
            "{code}: {said}"
        );
    }

    // With all data lost it is not founded again.
    terraform.write("main.tf", &whole(&configuration))?;
    let cluster = one_cluster(&lab, &THREE)?;
    lose_all_data(&lab)?;
    let (said, _) = plan(&terraform, &["-refresh-only"])?;
    ensure!(!said.contains("stranded"), "it would be founded again: {said}");
    terraform
        .run(&[
            "apply",
            "-auto-approve",
            "-input=false",
            "-no-color",
            "-target=etcd_cluster.main",
        ])?
        .ok()?;
    for host in THREE {
        let permit = lab.exec(host, "ls /etc/etcd/main/founding-permit")?;
        ensure!(!permit.success(), "{host} may found again");
        eventually("no etcd runs", || Ok(!lab.exec(host, "pgrep -x etcd")?.success()))?;
    }
    eprintln!("cluster {cluster:x} was not founded again");
    Ok(())
}

/// Measured values differ at each look. The state and an output with the whole status stay the same.
#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_status_of_a_healthy_cluster_stays_the_same() -> Result<()> {
    let lab = Builder::standard(&prefix("steady")).only(&THREE).up()?;
    lab.wan_everywhere(Delay::ms(27.0))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.configure(&(Configuration::new(&lab, &THREE, ETCD)?.render() + STATUS))?;
    terraform.apply()?;
    // The first refresh records that the cluster is founded.
    terraform.run(&["apply", "-refresh-only", "-auto-approve"])?.ok()?;
    // The exit code says nothing here: with any data source it is 2 in Terraform 1.15. The plan has the state before and after.
    let look = "terraform plan -refresh-only -input=false -out=refresh >/dev/null && python3 -m zipfile -e refresh both && grep -q etcd_cluster_status both/tfstate
        diff both/tfstate-prev both/tfstate | grep '^[<>]' | grep -v '\"serial\"\\|\"lineage\"' | cut -c1-300; true";
    for number in 1..=12 {
        let changed = terraform.shell(look)?.ok()?;
        ensure!(changed.is_empty(), "look {number}: {changed}");
    }
    terraform.nothing_to_do()
}
