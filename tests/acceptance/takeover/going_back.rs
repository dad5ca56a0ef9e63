//! A member whose new service can't start goes back to its old one.

use anyhow::{Result, ensure};
use etcd_lab::{Builder, FileSystem, Lab};

use super::plain::{HOSTS, PlainSetup, by_names, configuration, imports, make};
use crate::disasters::lost_quorum::{FORGET, recovery};
use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::USUAL;
use crate::harness::outside::{ctl, eventually, member_list, on, one_cluster};
use crate::harness::terraform::Terraform;
use crate::prefix;
use crate::security::user_cas::make_user_cas;

const OWNERS: &str = "find /var/lib/etcd -type d -printf '%p %u:%g %m\\n' | sort; find /var/lib/etcd ! -type d -printf '%u:%g\\n' | sort -u";

struct Old<'a> {
    lab: &'a Lab,
    terraform: Terraform<'a>,
    hosts: &'a [&'a str],
    kind: PlainSetup,
    configuration: Configuration,
}

impl<'a> Old<'a> {
    fn new(lab: &'a Lab, hosts: &'a [&'a str], kind: PlainSetup) -> Result<Self> {
        let terraform = Terraform::new(lab, "1.15")?;
        make_user_cas(&terraform.work())?;
        make(lab, hosts, USUAL, kind, &terraform.work())?;
        ctl(lab, "c1", "put kept yes")?;
        Ok(Self {
            lab,
            terraform,
            hosts,
            kind,
            configuration: configuration(lab, hosts, USUAL, kind)?,
        })
    }

    /// a1 and b1 have the address 10.0.0.11, and c1 does not.
    fn configure(&self, metrics: &str) -> Result<()> {
        let config = format!("{{ listen-metrics-urls = \"http://{metrics}:2381\" }}");
        let text = self.configuration.clone().member("config", config).render();
        self.terraform
            .configure(&(text + &imports(self.lab, self.hosts, self.kind, false)?))
    }

    fn goes_back(&self, owners: &str) -> Result<()> {
        self.terraform
            .coded("apply", &[])?
            .refused("member-adoption-undone", &["runs again", "10.0.0.11:2381"])?;
        on(
            self.lab,
            "c1",
            "! systemctl is-active etcd-main && ! systemctl is-enabled etcd-main && test ! -e /etc/etcd/main/adopting",
        )?;
        assert_eq!(on(self.lab, "c1", OWNERS)?, owners);
        self.serves()?;
        self.lab.reset("c1")?;
        self.serves()
    }

    fn serves(&self) -> Result<()> {
        eventually("c1 serves its data", || {
            Ok(ctl(self.lab, "c1", "get kept --print-value-only")? == "yes")
        })
    }

    fn is_adopted(&self) -> Result<()> {
        self.configure("127.0.0.1")?;
        self.terraform.apply()?;
        self.terraform.nothing_to_do()?;
        self.serves()
    }

    /// Cuts an apply off by a kill and a power cut, while it is held before this call of systemctl.
    fn cut_off_before(&self, call: &str) -> Result<()> {
        let hold = format!(
            "#!/bin/sh\ncase \"$*\" in *'{call}') touch /run/held; sleep 600 ;; esac\nexec /usr/bin/systemctl.real \"$@\"\n"
        );
        self.lab.write_file("c1", "/root/hold", hold.as_bytes())?;
        on(
            self.lab,
            "c1",
            "cp /usr/bin/systemctl /usr/bin/systemctl.real; chmod 755 /root/hold; mount --bind /root/hold /usr/bin/systemctl",
        )?;
        let mut running = self.terraform.start(&["apply", "-auto-approve"])?;
        eventually(call, || on(self.lab, "c1", "test -e /run/held").map(|_| true))?;
        running.kill_provider()?;
        running.wait()?;
        self.lab.reset("c1")?;
        on(
            self.lab,
            "c1",
            "! systemctl is-enabled etcd-main || ! systemctl is-enabled kv-store",
        )
        .map(drop)
    }
}

#[test]
fn an_only_member_goes_back_from_each_data_directory() -> Result<()> {
    let lab = Builder::standard(&prefix("back-one")).only(&["c1"]).up()?;
    let mut old = Old::new(&lab, &["c1"], PlainSetup::Debian)?;
    let owners = on(&lab, "c1", OWNERS)?;
    for data_dir in ["\"/var/lib/etcd/default\"", "null"] {
        old.configuration = old.configuration.member("data_dir", data_dir);
        old.configure("10.0.0.11")?;
        old.goes_back(&owners)?;
    }
    old.is_adopted()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn one_of_three_goes_back_and_is_no_survivor() -> Result<()> {
    let lab = Builder::standard(&prefix("back-three")).only(&HOSTS).up()?;
    let old = Old::new(&lab, &HOSTS, PlainSetup::Own)?;
    let ids = member_list(&lab, "a1")?.iter().map(|one| one.id).collect();
    on(
        &lab,
        "a1",
        "echo 'listen-metrics-urls: http://10.0.0.11:2381' >>/etc/kv-store.yaml; systemctl restart kv-store",
    )?;
    eventually("all members serve", || Ok(one_cluster(&lab, &HOSTS).is_ok()))?;
    old.configure("10.0.0.11")?;
    old.terraform
        .coded("plan", &[])?
        .warned("adoption-options-differ", &["c1: no listen-metrics-urls"])?;
    old.goes_back(&on(&lab, "c1", OWNERS)?)?;

    lab.power_off_together(&HOSTS[..2])?;
    let alone = configuration(&lab, &["c1"], USUAL, PlainSetup::Own)?.cluster("recovery", recovery("c1", &HOSTS[..2]));
    old.terraform.write("main.tf", &alone.render())?;
    let state = std::fs::read_to_string(old.terraform.work().join("terraform.tfstate"))?;
    old.terraform
        .coded("apply", &["-target=etcd_cluster.main"])?
        .refused("recovery-adoption-unfinished", &["Remove `recovery`"])?;
    old.terraform.write("terraform.tfstate", &state)?;
    lab.power_on_together(&HOSTS[..2])?;
    eventually("all members serve", || Ok(one_cluster(&lab, &HOSTS).is_ok()))?;
    old.is_adopted()?;
    by_names(&lab, &HOSTS, &ids, PlainSetup::Own)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_way_back_outlasts_kills_and_power_cuts() -> Result<()> {
    let lab = Builder::standard(&prefix("back-cut"))
        .only(&["c1"])
        .disk("c1", FileSystem::Ext4)
        .up()?;
    let old = Old::new(&lab, &["c1"], PlainSetup::Own)?;
    let (owners, cluster) = (
        on(&lab, "c1", &format!("sync -f /etc; {OWNERS}"))?,
        one_cluster(&lab, &["c1"])?,
    );
    old.configure("10.0.0.11")?;
    for call in [
        "stop -- etcd-main.service",
        "enable -- kv-store.service",
        "start --no-block -- kv-store.service",
    ] {
        old.cut_off_before(call)?;
    }
    old.goes_back(&owners)?;
    // The corrected options have to reach a member that has not gone back.
    old.cut_off_before("disable -- etcd-main.service")?;
    old.is_adopted()?;
    ensure!(one_cluster(&lab, &["c1"])? == cluster, "it is another cluster");
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_member_goes_back_if_a_drop_in_keeps_its_service_from_starting() -> Result<()> {
    let lab = Builder::standard(&prefix("back-drop-in")).only(&["c1"]).up()?;
    let old = Old::new(&lab, &["c1"], PlainSetup::Debian)?;
    let drop_in = "/etc/systemd/system/etcd-main.service.d/own.conf";
    old.configure("127.0.0.1")?;
    for text in [
        "[Unit]\nRequires=missing.service\n",
        "[Service]\nEnvironmentFile=/missing\n",
    ] {
        lab.write_file("c1", drop_in, text.as_bytes())?;
        old.terraform
            .coded("apply", &[])?
            .refused("member-adoption-undone", &["drop-in"])?;
        old.serves()?;
    }
    on(&lab, "c1", &format!("rm {drop_in}"))?;
    old.is_adopted()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_member_keeps_its_new_service_if_the_old_one_is_gone() -> Result<()> {
    let lab = Builder::standard(&prefix("back-gone")).only(&["c1"]).up()?;
    let old = Old::new(&lab, &["c1"], PlainSetup::Own)?;
    let drop_in = "/etc/systemd/system/etcd-main.service.d/own.conf";
    let removes = "[Service]\nExecStartPre=+/bin/rm -f /etc/systemd/system/kv-store.service\n";
    lab.write_file("c1", drop_in, removes.as_bytes())?;
    old.configure("10.0.0.11")?;
    let said = old.terraform.apply_fails()?;
    on(&lab, "c1", "test -f /etc/systemd/system/etcd-main.service")?;
    ensure!(
        said.split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
            .contains("kv-store.service is gone"),
        "{said}"
    );
    old.is_adopted()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_machine_from_the_old_image_does_not_block_a_recovery() -> Result<()> {
    let lab = Builder::standard(&prefix("old-image")).only(&HOSTS).up()?;
    let old = Old::new(&lab, &HOSTS, PlainSetup::Own)?;
    old.is_adopted()?;
    old.terraform.coded("apply", &["-refresh-only"])?.ok()?;
    lab.power_off("a1")?;
    on(
        &lab,
        "b1",
        &format!("{FORGET}; rm -r /etc/systemd/system/kv-store.service.d; systemctl daemon-reload"),
    )?;
    let rest = configuration(&lab, &HOSTS[1..], USUAL, PlainSetup::Own)?.cluster("recovery", recovery("c1", &["a1"]));
    old.terraform.write("main.tf", &rest.render())?;
    old.terraform.coded("apply", &[])?.warned("cluster-recovered", &[])?;
    old.serves()
}
