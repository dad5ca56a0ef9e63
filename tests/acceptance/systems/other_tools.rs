//! Audits, firewalls, kubeadm and administrators work on the same servers.

use anyhow::{Context as _, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::VERSION_WITH_ANY_SOURCE;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{eventually, member_start_times, run_etcdctl, run_on};
use crate::lab_prefix;

const HOSTS: [&str; 2] = ["a1", "b1"];
const B1: &str = r#"etcd_member.this["b1"]"#;

pub(super) fn lab_of(name: &str, hosts: &[&str]) -> Result<Lab> {
    LabSpec::standard(&lab_prefix(name)).only_hosts(hosts).start()
}

pub(super) fn run_advice(lab: &Lab, host: &str, text: &str, program: &str) -> Result<String> {
    run_on(lab, host, text.split('`').find(|part| part.starts_with(program)).context("no command")?)
}

#[test]
fn the_modes_of_an_audit_are_repaired_without_a_quorum_or_a_restart() -> Result<()> {
    let lab = lab_of("audit", &HOSTS)?;
    let terraform = ClusterFixture::bootstrap(&lab, &HOSTS)?.terraform;
    let before = member_start_times(&lab, &HOSTS)?;
    for host in HOSTS {
        run_on(
            &lab,
            host,
            "cd /etc/etcd/main; chmod 600 pki/*.key; chmod 440 etcd.yaml; chmod 644 pki/operator.key; chmod 666 /etc/systemd/system/etcd-main.service; ss -K dport = :2380",
        )?;
    }
    let applied = terraform
        .run_with_codes("apply", &["-parallelism=1"])?
        .expect_warning("member-files-unreadable", &["no restart"])?
        .expect_warning("key-exposed", &["operator.key"])?;
    ensure!(!applied.flat_text().contains("peer ports"), "{applied}");
    ensure!(member_start_times(&lab, &HOSTS)? == before);
    ensure!(
        run_on(
            &lab,
            "a1",
            "cd /etc/etcd/main; stat -c %a etcd.yaml pki/operator.key /etc/systemd/system/etcd-main.service | xargs"
        )? == "440 600 644"
    );
    terraform.assert_empty_plan()
}

#[test]
fn no_owner_changes_while_etcd_runs_with_its_old_group() -> Result<()> {
    let lab = lab_of("groupmod", &["a1"])?;
    let terraform = ClusterFixture::bootstrap(&lab, &["a1"])?.terraform;
    run_on(&lab, "a1", "groupmod -g 4321 etcd-main")?;
    let plan = terraform
        .run_with_codes("plan", &["-detailed-exitcode"])?
        .expect_warning("member-ids-changed", &["one server at a time"])?;
    let changed =
        Configuration::new(&lab, &["a1"], ETCD_VERSION)?.with_member("snapshots", r#"{ schedule = "daily" }"#).render();
    terraform.write_file("main.tf", &changed)?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("member-step-failed", &["chown"])?;
    run_etcdctl(&lab, "a1", "put still works")?;
    run_advice(&lab, "a1", &plan.flat_text(), "chown")?;
    terraform.converge(&changed).map(drop)
}

#[test]
fn the_advice_moves_the_data_out_of_the_reach_of_kubeadm() -> Result<()> {
    let lab = lab_of("kubeadm", &HOSTS)?;
    run_on(&lab, "b1", "mkdir /var/lib/etcd; mount -t tmpfs -o mode=755 disk /var/lib/etcd")?;
    let terraform = ClusterFixture::bootstrap(&lab, &HOSTS)?.terraform;
    run_on(&lab, "b1", "cp /bin/true /usr/bin/kubeadm")?;
    let code = "data-in-kubeadm-directory";
    terraform.run_with_codes("plan", &[])?.expect_warning(code, &["/var/lib/etcd-members/main", "terraform taint"])?;
    terraform.run(&["taint", B1])?.ok()?;
    terraform.converge(
        &Configuration::new(&lab, &HOSTS, ETCD_VERSION)?
            .with_member("data_dir", r#"each.key == "b1" ? "/var/lib/etcd-members/main" : null"#)
            .render(),
    )?;
    run_on(&lab, "b1", "rm -rf /var/lib/etcd/*")?;
    let plan = terraform.run_with_codes("plan", &["-detailed-exitcode"])?.expect_success()?;
    ensure!(!plan.warning_codes.contains(code), "{plan}");
    Ok(())
}

#[test]
fn a_replaced_member_stays_on_the_disk_that_its_link_leads_to() -> Result<()> {
    let lab = lab_of("data-link", &HOSTS)?;
    run_on(&lab, "b1", "mkdir -p /srv/disk/etcd /var/lib/etcd; ln -s /srv/disk/etcd /var/lib/etcd/main")?;
    let terraform = ClusterFixture::bootstrap(&lab, &HOSTS)?.terraform;
    // The next user of the member gets another ID.
    run_on(&lab, "b1", "echo SYS_UID_MAX 700 >>/etc/login.defs")?;
    let deleting = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?.with_member("on_destroy", r#""delete_data""#);
    terraform.write_file("main.tf", &deleting.render())?;
    // The first delete has the `on_destroy` of the state.
    for entries in ["2", "1"] {
        terraform.run_with_codes("apply", &[&format!("-replace={B1}")])?.expect_success()?;
        ensure!(run_on(&lab, "b1", "test -L /var/lib/etcd/main && ls /srv/disk/etcd | wc -l")? == entries);
    }
    Ok(())
}

#[test]
fn a_closed_port_of_an_ssh_link_is_named() -> Result<()> {
    let lab = lab_of("link-port", &HOSTS)?;
    let linked = Configuration::new(&lab, &HOSTS, VERSION_WITH_ANY_SOURCE)?
        .with_server("b1", "outbound_only", "true")
        .with_server("b1", "peer_port", "2390");
    let terraform = ClusterFixture::bootstrap_with_config(&lab, &HOSTS, &linked)?.terraform;
    run_on(
        &lab,
        "a1",
        "nft 'table ip audit { chain i { type filter hook input priority 0; tcp dport 2382 drop; }; }'",
    )?;
    eventually("the link is down", || Ok(run_on(&lab, "a1", "ss -Htln sport = :2390")?.is_empty()))?;
    let text = terraform.run_with_codes("plan", &[])?.flat_text();
    ensure!(text.contains("203.0.113.11 port 2382") && !text.contains("127.0.0.1 port 2390"), "{text}");
    ensure!(run_advice(&lab, "b1", &text, "journalctl -u etcd-link")?.contains("etcd-link"));
    run_on(&lab, "a1", "nft delete table ip audit")?;
    eventually("b1 takes writes", || Ok(run_etcdctl(&lab, "b1", "put back yes").is_ok()))
}
