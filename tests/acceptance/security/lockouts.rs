//! No client is locked out by time, or by an apply for something else.

use anyhow::{Context, Result, ensure};
use etcd_lab::LabSpec;

use super::revocation::{Held, client_hcl};
use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::run_on;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

#[test]
fn a_rotation_waits_for_a_value_that_the_cluster_never_had() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("rotation-waits")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let cluster = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?;
    let text = |value: &str| {
        let later = "resource \"terraform_data\" \"later\" { input = \"c\" }\n";
        cluster.clone().with_cluster("tls", format!("{{ ca_rotation = {value} }}")).render()
            + &client_hcl("app", "")
            + if value.contains("later") { later } else { "" }
    };
    let rotation = || anyhow::Ok(terraform.attributes("etcd_cluster.main")?["rotation"].take());
    terraform.converge(&text("\"a\""))?;
    let old = Held::of_client(&terraform, "app")?;
    let certificate = terraform.attributes("etcd_client_certificate.app")?["certificate_pem"].take();
    lab.write_file("a1", "/root/app.crt", certificate.as_str().context("none")?.as_bytes())?;
    run_on(&lab, "a1", "openssl x509 -in /root/app.crt -noout -checkend $((3600 * 86400))")
        .context("it ends before its CA")?;

    terraform.write_file("main.tf", &text("\"b\""))?;
    terraform.run_with_codes("apply", &["-target=etcd_cluster.main"])?.expect_success()?;
    terraform.write_file("main.tf", &text("\"during step 1\""))?;
    terraform.apply()?;
    for (request, phase, advice) in
        [("\"b\"", "trusted", "client.trusted"), ("terraform_data.later.output", "issued", "new client CA")]
    {
        terraform.converge(&text(request))?;
        for old_request in ["null", "\"a\"", "\"b\""] {
            terraform.write_file("main.tf", &text(old_request))?;
            terraform.run_with_codes("apply", &[])?.expect_warning("ca-rotation-waits", &[advice])?;
            ensure!(rotation()? == phase && old.works_on(&lab, "a1")?, "{old_request} took a step");
        }
    }
    for request in ["\"d\"", "\"c\"", "null"] {
        terraform.converge(&text(request))?;
        ensure!(rotation()?.is_null(), "{request} began a rotation");
    }
    ensure!(!old.works_on(&lab, "a1")? && Held::of_client(&terraform, "app")?.works_on(&lab, "a1")?);
    Ok(())
}

#[test]
fn members_that_dropped_a_ca_with_text_after_its_end_are_repaired() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab = LabSpec::standard(&lab_prefix("ca-unended")).only_hosts(&hosts).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let text = Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?
        .with_member("timeouts", r#"{ create = "1m", update = "1m" }"#)
        .render();
    terraform.converge(&text)?;
    // The second time is like a bootstrap that failed.
    for (ca, has_state) in [("peer", true), ("client", false)] {
        let damage = format!("sed -i '$s/$/%/' /etc/etcd/main/pki/{ca}-ca.crt; systemctl restart --no-block etcd-main");
        hosts.iter().try_for_each(|host| run_on(&lab, host, &damage).map(drop))?;
        if !has_state {
            terraform.run(&["state", "rm", "etcd_member.this"])?.ok()?;
        }
        terraform.converge(&text).context(ca)?;
    }
    Ok(())
}
