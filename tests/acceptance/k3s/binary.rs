//! The k3s binary on a server is replaced outside Terraform.

use super::*;
use crate::harness::extent::TestExtent;
use crate::harness::observe::run_on;
use crate::harness::printed_output::{assert_contains_all, flat_output_and_exit_code};

/// Replaces a k3s binary on a1 with one that still works, but has another checksum.
fn alter_binary(lab: &Lab, program: &str) -> Result<()> {
    let script = format!("cp {program} {program}.new; printf x >>{program}.new; mv {program}.new {program}");
    lab.exec("a1", &script)?.ok().map(drop)
}

fn binary_checksum(lab: &Lab, program: &str) -> Result<String> {
    let sum = lab.exec("a1", &format!("sha256sum <{program}"))?.ok()?;
    Ok(sum.split(' ').next().unwrap_or_default().to_owned())
}

fn k3s_process(lab: &Lab) -> Result<String> {
    lab.exec("a1", "systemctl show -p MainPID --value k3s")?.ok()
}

#[test]
fn a_replaced_binary_is_detected_and_repaired() -> Result<()> {
    check_replaced_binary_is_repaired("k3s-sum", TestExtent::Core)
}

#[test]
fn an_uploaded_binary_that_was_replaced_is_installed_again() -> Result<()> {
    check_replaced_binary_is_repaired("k3s-sum-whole", TestExtent::Full)
}

fn check_replaced_binary_is_repaired(name: &str, extent: TestExtent) -> Result<()> {
    let lab = k3s_lab(name, &["a1"])?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let one = K3sConfiguration::new(&lab, &["a1"])?;
    let local = k3s_binary()?;
    let local = local.to_str().context("the path is text")?;
    let uploaded = one.clone().with_server("install", format!("{{ upload = {} }}", hcl_string(local)));
    let with_sum = |sum: &str| {
        let install = format!("{{ host_path = {}, sha256 = {} }}", hcl_string(K3S_BINARY), hcl_string(sum));
        one.clone().with_server("install", install).render()
    };
    let cases = [(&uploaded, "reinstalls the configured binary"), (&one, "restarts k3s with the new binary")];
    for &(configuration, next) in extent.pick(&cases[1..], &cases[..]) {
        terraform.write_config_and_init(&configuration.render())?;
        terraform.apply()?;
        terraform.assert_empty_plan()?;
        let path = lab.read_file("a1", "/etc/etcd-k3s/main/binary")?;
        let (path, installed, before) = (path.trim(), binary_checksum(&lab, path.trim())?, k3s_process(&lab)?);

        alter_binary(&lab, path)?;
        let (text, code) = flat_output_and_exit_code(&terraform, &["plan", "-detailed-exitcode"])?;
        ensure!(code == 2, "{next}: the plan shows nothing to do: {text}");
        assert_contains_all(
            &text,
            &["k3s binary was replaced on server a1", next, "\"restart-pending\" -> \"running\""],
        )?;
        let replaced = binary_checksum(&lab, path)?;
        terraform.apply()?;
        terraform.assert_empty_plan()?;
        let now = binary_checksum(&lab, path)?;
        let expected = if next.contains("reinstalls") { installed } else { replaced };
        ensure!(now == expected, "{next}: {path} has {now}");
        ensure!(k3s_process(&lab)? != before, "{next}: k3s was not restarted");
    }

    // The user replaces it and says so.
    terraform.write_file("main.tf", &with_sum(&binary_checksum(&lab, K3S_BINARY)?))?;
    terraform.apply()?;
    let before = k3s_process(&lab)?;
    alter_binary(&lab, K3S_BINARY)?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve"])?;
    ensure!(code == 1 && text.contains("has the SHA-256"), "{code}: {text}");
    ensure!(k3s_process(&lab)? == before, "k3s was restarted with a program that was refused");
    terraform.write_file("main.tf", &with_sum(&binary_checksum(&lab, K3S_BINARY)?))?;
    terraform.apply()?;
    ensure!(k3s_process(&lab)? != before, "k3s was not restarted");
    terraform.assert_empty_plan()?;
    Ok(())
}

#[test]
fn the_users_k3s_stays_in_the_providers_directory() -> Result<()> {
    let lab = k3s_lab("k3s-own", &["a1"])?;
    let own = "/usr/local/lib/etcd-k3s/mine/k3s";
    run_on(&lab, "a1", &format!("install -D {K3S_BINARY} {own} && ln -s {own} /usr/local/bin/k3s"))?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let with = |install: String| {
        Ok::<_, anyhow::Error>(K3sConfiguration::new(&lab, &["a1"])?.with_server("install", install).render())
    };
    terraform.write_config_and_init(&with(format!(
        "{{ upload = {} }}",
        hcl_string(&k3s_binary()?.display().to_string())
    ))?)?;
    terraform.apply()?;
    terraform.write_file("main.tf", &with(format!("{{ host_path = {} }}", hcl_string(own)))?)?;
    terraform.apply()?;
    terraform.destroy()?;
    let left = run_on(&lab, "a1", "find /usr/local/lib/etcd-k3s -mindepth 1; readlink /usr/local/bin/k3s")?;
    assert_eq!(left.lines().collect::<Vec<_>>(), ["/usr/local/lib/etcd-k3s/mine", own, own]);
    Ok(())
}

#[test]
fn a_refused_downgrade_leaves_the_binary_of_an_upgrade_controller() -> Result<()> {
    let lab = k3s_lab("k3s-controller", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let one = K3sConfiguration::new(&lab, &["a1"])?.with_server("version", "null");
    let uploaded = one.clone().with_server("install", format!("{{ upload = {:?} }}", k3s_binary()?));
    terraform.converge(&uploaded.render())?;
    let path = run_on(&lab, "a1", "cat /etc/etcd-k3s/main/binary")?;
    run_on(
        &lab,
        "a1",
        &format!(
            "cp {path} /opt/k3s-new; printf '\\nversion:v1.37.1' >>/opt/k3s-new; install /opt/k3s-new {path}; systemctl restart k3s"
        ),
    )?;
    let before = (binary_checksum(&lab, &path)?, k3s_process(&lab)?);
    for _ in 0..2 {
        terraform.run_with_codes("apply", &[])?.expect_refusal("k3s-version-downgrade", &[])?;
    }
    ensure!((binary_checksum(&lab, &path)?, k3s_process(&lab)?) == before);
    run_on(&lab, "a1", "test ! -e /etc/etcd-k3s/main/restart-pending")?;
    terraform.converge(&one.with_server("install", r#"{ host_path = "/opt/k3s-new" }"#).render()).map(drop)
}

#[test]
fn v1_37_needs_v1_36_2_first() -> Result<()> {
    let lab = k3s_lab("k3s-etcd-37", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let with = |version: &str| {
        run_on(
            &lab,
            "a1",
            &format!("install -D {K3S_BINARY} /opt/{version}/k3s; echo {version} >/opt/{version}/k3s.version"),
        )?;
        anyhow::Ok(
            K3sConfiguration::new(&lab, &["a1"])?
                .with_server("version", hcl_string(version))
                .with_server("install", format!("{{ host_path = \"/opt/{version}/k3s\" }}"))
                .render(),
        )
    };
    terraform.converge(&with("v1.36.1+k3s1")?)?;
    let newest = with("v1.37.0+k3s1")?;
    terraform.write_file("main.tf", &newest)?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("k3s-version-etcd-too-old", &["v1.36.2"])?;
    terraform.converge(&with("v1.36.2+k3s1")?)?;
    terraform.converge(&newest).map(drop)
}
