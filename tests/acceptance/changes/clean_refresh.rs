//! After a clean create of every block, a refresh finds no change, and a plan still knows that the cluster is
//! bootstrapped.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, Lab, LabSpec};

use crate::harness::configuration::{Configuration, STATUS_HCL, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, eventually};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::security::access::ACCESS_CONTROL_HCL;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const ETCD_VERSION: &str = TESTED_ETCD_VERSION;
const CLIENT_CERTIFICATE_HCL: &str = "resource \"etcd_client_certificate\" \"backup\" {\n  cluster     = etcd_cluster.main\n  common_name = \"backup\"\n}\n";

fn bootstrap_phase(terraform: &Terraform) -> Result<String> {
    let cluster = terraform.attributes("etcd_cluster.main")?;
    Ok(cluster["founding"].as_str().context("no founding")?.to_owned())
}

fn plan_output_and_exit_code(terraform: &Terraform, arguments: &[&str]) -> Result<(String, i32)> {
    let plan = [&["plan", "-input=false", "-no-color", "-detailed-exitcode"], arguments].concat();
    let output = terraform.run(&plan)?;
    Ok((format!("{}{}", output.stdout, output.stderr), output.code))
}

/// Stops all members and deletes their data, as if their disks were not mounted. The cluster's other files stay.
fn lose_all_data(lab: &Lab) -> Result<()> {
    for host in THREE_HOSTS {
        lab.exec(host, "systemctl stop etcd-main; rm -rf /var/lib/etcd-members/main/member")?.ok()?;
    }
    Ok(())
}

#[test]
fn after_a_create_a_refresh_finds_nothing() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("untouched")).only_hosts(&THREE_HOSTS).start()?;
    lab.set_all_link_delays(Delay::ms(27.0))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let configuration = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?;
    let dir = terraform.work_dir().join("snapshots").display().to_string();
    let snapshot = crate::disasters::snapshots::snapshot_hcl(&format!("  directory = {}", hcl_string(&dir)));
    // Reading the cluster's status counts what is written, and with access control on, a refresh that tries a password
    // is a write.
    let access = ACCESS_CONTROL_HCL.split_once("data ").context("no data source")?.0;
    let whole = |configuration: &Configuration| configuration.render() + access + CLIENT_CERTIFICATE_HCL + &snapshot;
    terraform.write_config_and_init(&whole(&configuration))?;
    terraform.apply()?;
    let created = std::fs::read_to_string(terraform.work_dir().join("terraform.tfstate"))?;
    // The first one, and a later one.
    terraform.assert_refresh_changes_nothing()?;
    terraform.assert_empty_plan()?;
    terraform.assert_refresh_changes_nothing()?;
    terraform.write_file("terraform.tfstate", &created)?;
    ensure!(bootstrap_phase(&terraform)? == "prepared", "{}", bootstrap_phase(&terraform)?);

    // The state is from before the bootstrap. The provider still detects the bootstrap: by the refresh, or else by
    // querying the servers.
    let other = configuration.clone().with_cluster("name", hcl_string("other")).render();
    terraform.write_file("main.tf", &other)?;
    for arguments in [&[][..], &["-refresh=false"]] {
        let (output, code) = plan_output_and_exit_code(&terraform, arguments)?;
        ensure!(code == 1 && output.contains("Code: cluster-identity-changed"), "{code}: {output}");
    }

    // With all data lost it is not bootstrapped again.
    terraform.write_file("main.tf", &whole(&configuration))?;
    let cluster = assert_one_cluster(&lab, &THREE_HOSTS)?;
    lose_all_data(&lab)?;
    let (output, _) = plan_output_and_exit_code(&terraform, &["-refresh-only"])?;
    ensure!(!output.contains("stranded"), "it would be founded again: {output}");
    terraform.run(&["apply", "-auto-approve", "-input=false", "-no-color", "-target=etcd_cluster.main"])?.ok()?;
    for host in THREE_HOSTS {
        let permit = lab.exec(host, "ls /etc/etcd/main/founding-permit")?;
        ensure!(!permit.success(), "{host} may found again");
        eventually("no etcd runs", || Ok(!lab.exec(host, "pgrep -x etcd")?.success()))?;
    }
    eprintln!("cluster {cluster:x} was not founded again");
    Ok(())
}

/// Measured values differ at each read, but the state and an output with the whole status must stay the same.
#[test]
fn the_status_of_a_healthy_cluster_stays_the_same() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("steady")).only_hosts(&THREE_HOSTS).start()?;
    lab.set_all_link_delays(Delay::ms(27.0))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&(Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.render() + STATUS_HCL))?;
    terraform.apply()?;
    // The first refresh records that the cluster is bootstrapped.
    terraform.run(&["apply", "-refresh-only", "-auto-approve"])?.ok()?;
    // The exit code says nothing here: with any data source it is 2 in Terraform 1.15. The plan has the state before
    // and after.
    let probe = "terraform plan -refresh-only -input=false -out=refresh >/dev/null && python3 -m zipfile -e refresh both && grep -q etcd_cluster_status both/tfstate
        diff both/tfstate-prev both/tfstate | grep '^[<>]' | grep -v '\"serial\"\\|\"lineage\"' | cut -c1-300; true";
    for number in 1..=12 {
        let changed = terraform.run_shell(probe)?.ok()?;
        // Under load a round trip takes longer, and the uncertainty of a clock rightly grows with it.
        let is_uncertainty = |line: &str| {
            let value = line.split_once("\"clock_uncertainty_ms\": ").map(|(_, value)| value.trim_end_matches(','));
            value.and_then(|value| value.parse::<u64>().ok()).is_some_and(|milliseconds| milliseconds % 500 == 0)
        };
        ensure!(changed.lines().all(is_uncertainty), "look {number}: {changed}");
    }
    terraform.assert_empty_plan()
}
