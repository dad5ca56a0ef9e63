//! A member whose new service can't start goes back to its old one.

use anyhow::{Result, ensure};
use etcd_lab::{FileSystem, Lab, LabSpec};

use super::plain::{HOSTS, PlainSetup, adoption_config, assert_adopted, create_plain_cluster, import_blocks};
use crate::disasters::lost_quorum::{WIPE_CLUSTER_SCRIPT, recovery_hcl};
use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::README_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, eventually, member_list, run_etcdctl, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::security::user_cas::make_user_cas;

const LIST_OWNERS_SCRIPT: &str = "find /var/lib/etcd -type d -printf '%p %u:%g %m\\n' | sort; find /var/lib/etcd ! -type d -printf '%u:%g\\n' | sort -u";

struct ClusterToAdopt<'a> {
    lab: &'a Lab,
    terraform: Terraform<'a>,
    hosts: &'a [&'a str],
    kind: PlainSetup,
    configuration: Configuration,
}

impl<'a> ClusterToAdopt<'a> {
    fn new(lab: &'a Lab, hosts: &'a [&'a str], kind: PlainSetup) -> Result<Self> {
        let terraform = Terraform::new(lab, "1.15")?;
        make_user_cas(&terraform.work_dir())?;
        create_plain_cluster(lab, hosts, README_ETCD_VERSION, kind, &terraform.work_dir())?;
        run_etcdctl(lab, "c1", "put kept yes")?;
        Ok(Self { lab, terraform, hosts, kind, configuration: adoption_config(lab, hosts, README_ETCD_VERSION, kind)? })
    }

    /// Writes the configuration and its imports, with etcd's metrics at the address `metrics`. a1 and b1 have the
    /// address 10.0.0.11, and c1 does not, so its etcd can't start with that one.
    fn configure_with_metrics_at(&self, metrics: &str) -> Result<()> {
        let config = format!("{{ listen-metrics-urls = \"http://{metrics}:2381\" }}");
        let text = self.configuration.clone().with_member("config", config).render();
        self.terraform.write_config_and_init(&(text + &import_blocks(self.lab, self.hosts, self.kind, false)?))
    }

    fn assert_adoption_is_undone(&self, owners: &str) -> Result<()> {
        self.terraform
            .run_with_codes("apply", &[])?
            .expect_refusal("member-adoption-undone", &["runs again", "10.0.0.11:2381"])?;
        run_on(
            self.lab,
            "c1",
            "! systemctl is-active etcd-main && ! systemctl is-enabled etcd-main && test ! -e /etc/etcd/main/adopting",
        )?;
        assert_eq!(run_on(self.lab, "c1", LIST_OWNERS_SCRIPT)?, owners);
        self.wait_until_c1_serves()?;
        self.lab.power_cycle("c1")?;
        self.wait_until_c1_serves()
    }

    fn wait_until_c1_serves(&self) -> Result<()> {
        eventually("c1 serves its data", || Ok(run_etcdctl(self.lab, "c1", "get kept --print-value-only")? == "yes"))
    }

    fn adopt_and_check(&self) -> Result<()> {
        self.configure_with_metrics_at("127.0.0.1")?;
        self.terraform.apply()?;
        self.terraform.assert_empty_plan()?;
        self.wait_until_c1_serves()
    }

    /// Pauses an apply before this `call` of systemctl, and then interrupts it with a kill and a power cut.
    fn interrupt_before_systemctl(&self, call: &str) -> Result<()> {
        let hold = format!(
            "#!/bin/sh\ncase \"$*\" in *'{call}') touch /run/held; sleep 600 ;; esac\nexec /usr/bin/systemctl.real \"$@\"\n"
        );
        self.lab.write_file("c1", "/root/hold", hold.as_bytes())?;
        run_on(
            self.lab,
            "c1",
            "cp /usr/bin/systemctl /usr/bin/systemctl.real; chmod 755 /root/hold; mount --bind /root/hold /usr/bin/systemctl",
        )?;
        let mut running = self.terraform.start_in_background(&["apply", "-auto-approve"])?;
        eventually(call, || run_on(self.lab, "c1", "test -e /run/held").map(|_| true))?;
        running.kill_provider()?;
        running.wait()?;
        self.lab.power_cycle("c1")?;
        run_on(self.lab, "c1", "! systemctl is-enabled etcd-main || ! systemctl is-enabled kv-store").map(drop)
    }
}

#[test]
fn an_only_member_goes_back_from_each_data_directory() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("back-one")).only_hosts(&["c1"]).start()?;
    let mut old = ClusterToAdopt::new(&lab, &["c1"], PlainSetup::Debian)?;
    let owners = run_on(&lab, "c1", LIST_OWNERS_SCRIPT)?;
    for data_dir in ["\"/var/lib/etcd/default\"", "null"] {
        old.configuration = old.configuration.with_member("data_dir", data_dir);
        old.configure_with_metrics_at("10.0.0.11")?;
        old.assert_adoption_is_undone(&owners)?;
    }
    old.adopt_and_check()
}

#[test]
fn one_of_three_goes_back_and_is_no_survivor() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("back-three")).only_hosts(&HOSTS).start()?;
    let old = ClusterToAdopt::new(&lab, &HOSTS, PlainSetup::HandWrittenTls)?;
    let ids = member_list(&lab, "a1")?.iter().map(|one| one.id).collect();
    run_on(
        &lab,
        "a1",
        "echo 'listen-metrics-urls: http://10.0.0.11:2381' >>/etc/kv-store.yaml; systemctl restart kv-store",
    )?;
    eventually("all members serve", || Ok(assert_one_cluster(&lab, &HOSTS).is_ok()))?;
    old.configure_with_metrics_at("10.0.0.11")?;
    old.terraform
        .run_with_codes("plan", &[])?
        .expect_warning("adoption-options-differ", &["c1: no listen-metrics-urls"])?;
    old.assert_adoption_is_undone(&run_on(&lab, "c1", LIST_OWNERS_SCRIPT)?)?;

    lab.power_off_together(&HOSTS[..2])?;
    let alone = adoption_config(&lab, &["c1"], README_ETCD_VERSION, PlainSetup::HandWrittenTls)?
        .with_cluster("recovery", recovery_hcl("c1", &HOSTS[..2]));
    old.terraform.write_file("main.tf", &alone.render())?;
    let state = std::fs::read_to_string(old.terraform.work_dir().join("terraform.tfstate"))?;
    old.terraform
        .run_with_codes("apply", &["-target=etcd_cluster.main"])?
        .expect_refusal("recovery-adoption-unfinished", &["Remove `recovery`"])?;
    old.terraform.write_file("terraform.tfstate", &state)?;
    lab.power_on_together(&HOSTS[..2])?;
    eventually("all members serve", || Ok(assert_one_cluster(&lab, &HOSTS).is_ok()))?;
    old.adopt_and_check()?;
    assert_adopted(&lab, &HOSTS, &ids, PlainSetup::HandWrittenTls)
}

#[test]
fn undoing_an_adoption_outlasts_kills_and_power_cuts() -> Result<()> {
    let lab =
        LabSpec::standard(&lab_prefix("back-cut")).only_hosts(&["c1"]).with_disk("c1", FileSystem::Ext4).start()?;
    let old = ClusterToAdopt::new(&lab, &["c1"], PlainSetup::HandWrittenTls)?;
    let (owners, cluster) =
        (run_on(&lab, "c1", &format!("sync -f /etc; {LIST_OWNERS_SCRIPT}"))?, assert_one_cluster(&lab, &["c1"])?);
    old.configure_with_metrics_at("10.0.0.11")?;
    for call in ["stop -- etcd-main.service", "enable -- kv-store.service", "start --no-block -- kv-store.service"] {
        old.interrupt_before_systemctl(call)?;
    }
    old.assert_adoption_is_undone(&owners)?;
    // The corrected options have to reach a member that has not gone back.
    old.interrupt_before_systemctl("disable -- etcd-main.service")?;
    old.adopt_and_check()?;
    ensure!(assert_one_cluster(&lab, &["c1"])? == cluster, "it is another cluster");
    Ok(())
}

#[test]
fn a_member_goes_back_if_a_drop_in_keeps_its_service_from_starting() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("back-drop-in")).only_hosts(&["c1"]).start()?;
    let old = ClusterToAdopt::new(&lab, &["c1"], PlainSetup::Debian)?;
    let drop_in = "/etc/systemd/system/etcd-main.service.d/own.conf";
    old.configure_with_metrics_at("127.0.0.1")?;
    for text in ["[Unit]\nRequires=missing.service\n", "[Service]\nEnvironmentFile=/missing\n"] {
        lab.write_file("c1", drop_in, text.as_bytes())?;
        old.terraform.run_with_codes("apply", &[])?.expect_refusal("member-adoption-undone", &["drop-in"])?;
        old.wait_until_c1_serves()?;
    }
    run_on(&lab, "c1", &format!("rm {drop_in}"))?;
    old.adopt_and_check()
}

#[test]
fn a_member_keeps_its_new_service_if_the_old_one_is_gone() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("back-gone")).only_hosts(&["c1"]).start()?;
    let old = ClusterToAdopt::new(&lab, &["c1"], PlainSetup::HandWrittenTls)?;
    let drop_in = "/etc/systemd/system/etcd-main.service.d/own.conf";
    let removes = "[Service]\nExecStartPre=+/bin/rm -f /etc/systemd/system/kv-store.service\n";
    lab.write_file("c1", drop_in, removes.as_bytes())?;
    old.configure_with_metrics_at("10.0.0.11")?;
    let output = old.terraform.apply_expecting_failure()?;
    run_on(&lab, "c1", "test -f /etc/systemd/system/etcd-main.service")?;
    ensure!(output.split_whitespace().collect::<Vec<_>>().join(" ").contains("kv-store.service is gone"), "{output}");
    old.adopt_and_check()
}

#[test]
fn a_machine_from_the_old_image_does_not_block_a_recovery() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("old-image")).only_hosts(&HOSTS).start()?;
    let old = ClusterToAdopt::new(&lab, &HOSTS, PlainSetup::HandWrittenTls)?;
    old.adopt_and_check()?;
    old.terraform.run_with_codes("apply", &["-refresh-only"])?.expect_success()?;
    lab.power_off("a1")?;
    run_on(
        &lab,
        "b1",
        &format!("{WIPE_CLUSTER_SCRIPT}; rm -r /etc/systemd/system/kv-store.service.d; systemctl daemon-reload"),
    )?;
    let rest = adoption_config(&lab, &HOSTS[1..], README_ETCD_VERSION, PlainSetup::HandWrittenTls)?
        .with_cluster("recovery", recovery_hcl("c1", &["a1"]));
    old.terraform.write_file("main.tf", &rest.render())?;
    old.terraform.run_with_codes("apply", &[])?.expect_warning("cluster-recovered", &[])?;
    old.wait_until_c1_serves()
}
