//! The program of k3s is replaced on a server by other means.

use super::*;
use crate::harness::extent::Extent;
use crate::harness::outside::on;
use crate::harness::printed::{flat_output_and_exit_code, has};

/// Puts another file in the place of a program, which still is k3s.
fn replace(lab: &Lab, program: &str) -> Result<()> {
    let script = format!("cp {program} {program}.new; printf x >>{program}.new; mv {program}.new {program}");
    lab.exec("a1", &script)?.ok().map(drop)
}

fn sum(lab: &Lab, program: &str) -> Result<String> {
    let sum = lab.exec("a1", &format!("sha256sum <{program}"))?.ok()?;
    Ok(sum.split(' ').next().unwrap_or_default().to_owned())
}

fn process(lab: &Lab) -> Result<String> {
    lab.exec("a1", "systemctl show -p MainPID --value k3s")?.ok()
}

#[test]
fn a_replaced_binary_is_detected_and_repaired() -> Result<()> {
    is_mended("k3s-sum", Extent::Core)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn an_uploaded_program_that_was_replaced_is_installed_again() -> Result<()> {
    is_mended("k3s-sum-whole", Extent::Full)
}

fn is_mended(name: &str, extent: Extent) -> Result<()> {
    let lab = lab(name, &["a1"])?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let one = K3s::new(&lab, &["a1"])?;
    let local = program()?;
    let local = local.to_str().context("the path is text")?;
    let uploaded = one
        .clone()
        .server("install", format!("{{ upload = {} }}", quoted(local)));
    let with_sum = |sum: &str| {
        let install = format!("{{ host_path = {}, sha256 = {} }}", quoted(PROGRAM), quoted(sum));
        one.clone().server("install", install).render()
    };
    let cases = [
        (&uploaded, "reinstalls the configured binary"),
        (&one, "restarts k3s with the new binary"),
    ];
    for &(configuration, next) in extent.pick(&cases[1..], &cases[..]) {
        terraform.configure(&configuration.render())?;
        terraform.apply()?;
        terraform.nothing_to_do()?;
        let path = lab.read_file("a1", "/etc/etcd-k3s/main/binary")?;
        let (path, installed, before) = (path.trim(), sum(&lab, path.trim())?, process(&lab)?);

        replace(&lab, path)?;
        let (text, code) = flat_output_and_exit_code(&terraform, &["plan", "-detailed-exitcode"])?;
        ensure!(code == 2, "{next}: the plan shows nothing to do: {text}");
        has(
            &text,
            &[
                "k3s binary was replaced on server a1",
                next,
                "\"restart-pending\" -> \"running\"",
            ],
        )?;
        let replaced = sum(&lab, path)?;
        terraform.apply()?;
        terraform.nothing_to_do()?;
        let now = sum(&lab, path)?;
        let expected = if next.contains("reinstalls") {
            installed
        } else {
            replaced
        };
        ensure!(now == expected, "{next}: {path} has {now}");
        ensure!(process(&lab)? != before, "{next}: k3s was not restarted");
    }

    // The user replaces it and says so.
    terraform.write("main.tf", &with_sum(&sum(&lab, PROGRAM)?))?;
    terraform.apply()?;
    let before = process(&lab)?;
    replace(&lab, PROGRAM)?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve"])?;
    ensure!(code == 1 && text.contains("has the SHA-256"), "{code}: {text}");
    ensure!(
        process(&lab)? == before,
        "k3s was restarted with a program that was refused"
    );
    terraform.write("main.tf", &with_sum(&sum(&lab, PROGRAM)?))?;
    terraform.apply()?;
    ensure!(process(&lab)? != before, "k3s was not restarted");
    terraform.nothing_to_do()?;
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_users_k3s_stays_in_the_providers_folder() -> Result<()> {
    let lab = lab("k3s-own", &["a1"])?;
    let own = "/usr/local/lib/etcd-k3s/mine/k3s";
    on(
        &lab,
        "a1",
        &format!("install -D {PROGRAM} {own} && ln -s {own} /usr/local/bin/k3s"),
    )?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let with = |install: String| Ok::<_, anyhow::Error>(K3s::new(&lab, &["a1"])?.server("install", install).render());
    terraform.configure(&with(format!(
        "{{ upload = {} }}",
        quoted(&program()?.display().to_string())
    ))?)?;
    terraform.apply()?;
    terraform.write("main.tf", &with(format!("{{ host_path = {} }}", quoted(own)))?)?;
    terraform.apply()?;
    terraform.destroy()?;
    let left = on(
        &lab,
        "a1",
        "find /usr/local/lib/etcd-k3s -mindepth 1; readlink /usr/local/bin/k3s",
    )?;
    assert_eq!(
        left.lines().collect::<Vec<_>>(),
        ["/usr/local/lib/etcd-k3s/mine", own, own]
    );
    Ok(())
}
