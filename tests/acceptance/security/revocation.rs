//! A delete revokes certificates, and nothing else does.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use super::stolen::accepts_certificates_in;
use crate::disasters::restore::restore_hcl;
use crate::disasters::rollback::{rollback_hcl, save_snapshot};
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, eventually, member_start_times, run_etcdctl, run_on};
use crate::harness::reinstall::{HostKey, reinstall};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

pub(super) fn client_hcl(name: &str, more: &str) -> String {
    format!("resource \"etcd_client_certificate\" \"{name}\" {{\ncluster = etcd_cluster.main\n{more}\n}}\n")
}

/// A certificate with its key.
pub(super) struct Held(pub(super) String);

impl Held {
    pub(super) fn of_client(terraform: &Terraform<'_>, name: &str) -> Result<Self> {
        let issued = terraform.attributes(&format!("etcd_client_certificate.{name}"))?;
        let text = |name| issued[name].as_str().context(name);
        Ok(Self(format!("{}{}", text("certificate_pem")?, text("private_key_pem")?)))
    }

    pub(super) fn of_operator(lab: &Lab, host: &str) -> Result<Self> {
        run_on(lab, host, "cat /etc/etcd/main/pki/operator.crt /etc/etcd/main/pki/operator.key").map(Self)
    }

    pub(super) fn works_on(&self, lab: &Lab, host: &str) -> Result<bool> {
        lab.write_file(host, "/root/held.pem", self.0.as_bytes())?;
        Ok(lab.exec(host, "curl -sSfk --cert /root/held.pem https://127.0.0.1:2379/version")?.success())
    }
}

pub(super) fn assert_access(lab: &Lab, hosts: &[&str], accepted: &[&Held], refused: &[&Held]) -> Result<()> {
    for host in hosts {
        for (index, held) in accepted.iter().enumerate() {
            ensure!(held.works_on(lab, host)?, "{host} refuses the accepted certificate {index}");
        }
        for (index, held) in refused.iter().enumerate() {
            ensure!(!held.works_on(lab, host)?, "{host} accepts the refused certificate {index}");
        }
    }
    Ok(())
}

pub(super) fn issued_serials(terraform: &Terraform<'_>, address: &str) -> Result<Vec<String>> {
    let issued = terraform.attributes(address)?["certificates_issued"].take();
    Ok(issued.as_object().context("no record")?.keys().cloned().collect())
}

#[test]
fn what_was_removed_stays_refused_through_an_absence_a_rollback_and_a_replacement() -> Result<()> {
    let (five, four) = (["a1", "a2", "b1", "b2", "c1"], ["a1", "a2", "b1", "b2"]);
    let lab = LabSpec::standard(&lab_prefix("revoke-five")).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let stays = client_hcl("stays", "");
    terraform.converge(
        &(Configuration::new(&lab, &five, TESTED_ETCD_VERSION)?.render() + &stays + &client_hcl("goes", "")),
    )?;
    let [staying, gone] = [Held::of_client(&terraform, "stays")?, Held::of_client(&terraform, "goes")?];
    let dead = Held::of_operator(&lab, "c1")?;
    let number = issued_serials(&terraform, "etcd_client_certificate.goes")?.remove(0);
    assert_access(&lab, &five, &[&staying, &gone, &dead], &[])?;
    save_snapshot(&lab, &terraform, "before.db")?;

    let remaining = Configuration::new(&lab, &four, TESTED_ETCD_VERSION)?;
    lab.power_off("c1")?;
    lab.power_off("b2")?;
    terraform.checker.allow_degraded_on("revocation-pending");
    terraform.write_file("main.tf", &(remaining.render() + &stays))?;
    terraform.run_with_codes("apply", &[])?.expect_warning("revocation-pending", &["b2", &number])?;
    assert_access(&lab, &four[..3], &[&staying], &[&gone, &dead])?;

    lab.power_on("b2")?;
    // A member that is far behind an idle cluster serves only after the next entry. Until then curl would hang.
    eventually("b2 serves", || {
        Ok(run_etcdctl(&lab, "a1", "put awake yes").is_ok() && run_etcdctl(&lab, "b2", "get awake").is_ok())
    })?;
    assert_access(&lab, &["b2"], &[&staying], &[])?;
    let started = member_start_times(&lab, &four)?;
    ensure!(terraform.apply()?.contains(&number), "the plan does not name the number");
    terraform.assert_empty_plan()?;
    ensure!(member_start_times(&lab, &four)? == started, "a member restarted");
    assert_access(&lab, &four, &[&staying], &[&gone, &dead])?;

    let rollback = remaining.with_cluster("recovery", rollback_hcl(&terraform, "before.db", &[])?);
    terraform.checker.forget_history();
    terraform.converge(&(rollback.render() + &stays))?;
    assert_access(&lab, &four, &[&staying], &[&gone, &dead])?;

    let replaced = Held::of_operator(&lab, "b1")?;
    run_on(&lab, "b1", "cp -r /etc/etcd/main/pki /root/old")?;
    terraform.run_with_codes("apply", &["-replace=etcd_member.this[\"b1\"]"])?.expect_success()?;
    terraform.assert_empty_plan()?;
    assert_access(&lab, &four, &[&staying, &Held::of_operator(&lab, "b1")?], &[&gone, &dead, &replaced])?;
    ensure!(
        accepts_certificates_in(&lab, "b1", "/root/old")? == (false, false),
        "a stopped member's peer certificate works"
    );
    assert_one_cluster(&lab, &four).map(drop)
}

#[test]
fn only_a_delete_revokes_and_unrevoked_takes_it_back() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("revoke-client")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let cluster = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?;
    let apply = |cluster: &Configuration, clients: &str, options: &[&str]| {
        terraform.write_file("main.tf", &(cluster.render() + clients))?;
        let result = terraform.run_with_codes("apply", options)?.expect_success()?;
        terraform.assert_empty_plan().map(|()| result)
    };
    terraform
        .converge(&(cluster.render() + &client_hcl("app", "common_name = \"app\"") + &client_hcl("forgotten", "")))?;
    let [first, forgotten] = [Held::of_client(&terraform, "app")?, Held::of_client(&terraform, "forgotten")?];
    let started = member_start_times(&lab, &["a1"])?;

    let kept = "moved {\nfrom = etcd_client_certificate.app\nto = etcd_client_certificate.moved\n}\n\
                removed {\nfrom = etcd_client_certificate.forgotten\nlifecycle { destroy = false }\n}\n";
    let renewed = apply(&cluster, &(client_hcl("moved", "common_name = \"app\"\nlifetime = \"48h\"") + kept), &[])?;
    ensure!(!renewed.warning_codes.contains("certificate-will-be-revoked"), "{renewed}");
    let second = Held::of_client(&terraform, "moved")?;
    assert_access(&lab, &["a1"], &[&first, &second, &forgotten], &[])?;

    let numbers = issued_serials(&terraform, "etcd_client_certificate.moved")?;
    let other = client_hcl("moved", "common_name = \"other\"");
    apply(&cluster, &other, &[])?
        .expect_warning("certificate-will-be-revoked", &["\"app\"", &numbers[1], "moved", "tls.unrevoked"])?;
    let third = Held::of_client(&terraform, "moved")?;
    assert_access(&lab, &["a1"], &[&third, &forgotten], &[&first, &second])?;

    apply(&cluster, &other, &["-replace=etcd_client_certificate.moved"])?
        .expect_warning("certificate-will-be-revoked", &[])?;
    let unrevoking = cluster.clone().with_cluster("tls", format!("{{ unrevoked = {numbers:?} }}"));
    apply(&unrevoking, &other, &[])?;
    assert_access(&lab, &["a1"], &[&first, &second, &Held::of_client(&terraform, "moved")?], &[&third])?;
    apply(&cluster, &other, &[])?;
    assert_access(&lab, &["a1"], &[&Held::of_client(&terraform, "moved")?], &[&first, &second, &third])?;

    // A certificate whose number a server lists is reissued.
    let listed = Held::of_client(&terraform, "moved")?;
    let operator = terraform.attributes("etcd_member.this[\"a1\"]")?["certificate_serials"]["operator"].take();
    for number in [&issued_serials(&terraform, "etcd_client_certificate.moved")?[0], operator.as_str().context("none")?]
    {
        run_on(&lab, "a1", &format!("echo {number} 2100-01-01T00:00:00Z >>/etc/etcd/main/revoked"))?;
    }
    apply(&cluster, &other, &[])?;
    assert_access(
        &lab,
        &["a1"],
        &[&Held::of_client(&terraform, "moved")?, &Held::of_operator(&lab, "a1")?],
        &[&listed],
    )?;

    for damage in ["rm pki/revoked.crl", ": >pki/revoked.crl", "rm revoked"] {
        run_on(&lab, "a1", &format!("cd /etc/etcd/main; {damage}"))?;
        apply(&cluster, &other, &[]).context(damage)?;
        assert_access(&lab, &["a1"], &[&forgotten], &[&third]).context(damage)?;
    }
    run_on(&lab, "a1", "echo 1a 2020-01-01T00:00:00Z >>/etc/etcd/main/revoked")?;
    terraform.assert_empty_plan()?;
    ensure!(member_start_times(&lab, &["a1"])? == started, "the member restarted");

    lab.power_off("a1")?;
    let destroy = ["-refresh=false", "-target=etcd_client_certificate.moved"];
    terraform.run_with_codes("destroy", &destroy)?.expect_refusal("cluster-unreached", &["ETCD_ALLOW_UNREACHABLE"])?;
    let output = terraform
        .run_shell(&format!("ETCD_ALLOW_UNREACHABLE=true terraform destroy -auto-approve {}", destroy.join(" ")))?
        .ok()?;
    ensure!(output.contains("still work"), "{output}");
    Ok(())
}

#[test]
fn a_member_without_a_list_gains_it_at_a_restart_or_after_a_revocation() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("revoke-stored")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let cluster = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?;
    terraform.converge(&(cluster.render() + &client_hcl("goes", "")))?;
    let gone = Held::of_client(&terraform, "goes")?;
    let drop_list = || {
        run_on(
            &lab,
            "a1",
            "cd /etc/etcd/main; sed -i '/TLSInfo:/d; /CRLFile/d' etcd.yaml; rm pki/revoked.crl; systemctl restart etcd-main",
        )?;
        eventually("it serves", || gone.works_on(&lab, "a1"))?;
        terraform.assert_empty_plan()
    };
    let has_list = || anyhow::Ok(run_on(&lab, "a1", "cat /etc/etcd/main/etcd.yaml")?.contains("CRLFile"));

    drop_list()?;
    let cluster = cluster.with_cluster("tls", "{ extra_names = [\"etcd.example\"] }");
    terraform.converge(&(cluster.render() + &client_hcl("goes", "")))?;
    ensure!(!has_list()?, "an update without a restart");
    let cluster = cluster.with_member("config", "{ \"snapshot-count\" = \"20000\" }");
    terraform.converge(&(cluster.render() + &client_hcl("goes", "")))?;
    ensure!(has_list()?, "a restart");

    drop_list()?;
    terraform.write_file("main.tf", &cluster.render())?;
    terraform.run_with_codes("apply", &[])?.expect_warning("revocation-pending", &["a1", "terraform apply"])?;
    ensure!(terraform.converge(&cluster.render())?.contains("restarts: configuration"));
    assert_access(&lab, &["a1"], &[&Held::of_operator(&lab, "a1")?], &[&gone])
}

#[test]
fn a_move_revokes_the_old_machines_certificates_and_none_that_a_server_shows() -> Result<()> {
    let hosts = ["a1", "a2", "b1"];
    let lab = LabSpec::standard(&lab_prefix("revoke-move")).only_hosts(&hosts).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let on = |instance| {
        let configuration = Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?.with_server(
            "a2",
            "instance_id",
            hcl_string(instance),
        );
        anyhow::Ok(configuration.render() + &client_hcl("admin", "common_name = \"root\""))
    };
    terraform.converge(&on("first")?)?;
    let (admin, original) = (Held::of_client(&terraform, "admin")?, Held::of_operator(&lab, "a2")?);
    lab.write_file("a2", "/root/admin.pem", admin.0.as_bytes())?;
    run_on(&lab, "a2", "openssl x509 -in /root/admin.pem >/etc/etcd/main/pki/operator.crt")?;
    terraform.converge(&on("first")?)?;

    // A clone has the files of the old machine.
    let cloned = Held::of_operator(&lab, "a2")?;
    terraform.converge(&on("clone")?)?;
    let of_clone = Held::of_operator(&lab, "a2")?;
    assert_access(&lab, &hosts, &[&admin, &of_clone], &[&original, &cloned])?;

    terraform.write_file("main.tf", &on("blank")?)?;
    terraform.run(&["plan", "-out=saved.plan"])?.ok()?;
    reinstall(&lab, "a2", HostKey::Kept)?;
    terraform.run(&["apply", "saved.plan"])?.ok()?;
    terraform.assert_empty_plan()?;
    assert_access(&lab, &hosts, &[&admin, &Held::of_operator(&lab, "a2")?], &[&original, &of_clone])
}

#[test]
fn a_restore_onto_an_own_client_ca_warns_that_old_certificates_work() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("revoke-restored")).only_hosts(&["a1", "b1"]).start()?;
    let lost = Terraform::new(&lab, "1.15")?;
    let outputs = "output \"ca\" {\nvalue = etcd_cluster.main.certificate_authorities.client\nsensitive = true\n}
        output \"revoked\" { value = etcd_cluster.main.revoked_certificates }\n";
    let kept = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?.render() + outputs + &client_hcl("stays", "");
    lost.converge(&(kept.clone() + &client_hcl("goes", "")))?;
    let [staying, gone] = [Held::of_client(&lost, "stays")?, Held::of_client(&lost, "goes")?];
    lost.write_file("main.tf", &kept)?;
    lost.apply()?;
    lost.run_with_codes("apply", &["-refresh-only"])?.expect_success()?;
    run_etcdctl(&lab, "a1", "put saved yes")?;
    save_snapshot(&lab, &lost, "saved.db")?;
    let (ca, revoked) = (lost.output_value("ca")?, lost.output_value("revoked")?);
    lab.power_off("a1")?;

    let part = |name| ca[name].as_str().map(hcl_string).context(name);
    let tls = format!("{{ client_ca_certificate = {}, revoked = keys({revoked}) }}", part("certificate")?);
    let restored = Configuration::new(&lab, &["b1"], TESTED_ETCD_VERSION)?
        .with_cluster("restore", restore_hcl(&lost.work_dir().join("saved.db"), ""))
        .with_cluster("tls", tls)
        .with_provider("certificate_authorities", "{ main = { client_private_key = file(\"client.key\") } }");
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_file("client.key", ca["private_key"].as_str().context("no key")?)?;
    terraform.write_config_and_init(&restored.render())?;
    terraform.run_with_codes("apply", &[])?.expect_warning("old-certificates-stay-valid", &["Rotate the CAs"])?;
    terraform.assert_empty_plan()?;
    ensure!(run_etcdctl(&lab, "b1", "get --print-value-only saved")? == "yes");
    assert_access(&lab, &["b1"], &[&staying], &[&gone])
}
