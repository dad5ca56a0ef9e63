//! Changes by other tools that an apply repairs without a restart.

use super::*;
use crate::harness::observe::run_on;

#[test]
fn a_disabled_k3s_and_loose_files_are_repaired_in_place() -> Result<()> {
    let lab = k3s_lab("k3s-drift", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.converge(&K3sConfiguration::new(&lab, &["a1"])?.render())?;
    let process = k3s_processes(&lab, &["a1"])?;
    let run = |script: &str| {
        run_on(&lab, "a1", &format!("cd /etc/etcd-k3s/main; token=/etc/rancher/k3s/etcd-k3s.token; {script}"))
    };
    for (change, code, check) in [
        ("systemctl disable k3s", "k3s-drift", "systemctl is-enabled k3s"),
        ("chmod 644 $token", "key-exposed", "[ $(stat -c %a $token) = 600 ]"),
        (
            "chmod 777 . guard; echo planted >>guard",
            "k3s-drift",
            "[ $(stat -c %a . guard | uniq) = 755 ] && ! grep planted guard",
        ),
        (
            "sed -i '1a test $1 != in-force || touch /ran' translation; chmod 777 translation",
            "k3s-drift",
            "[ ! -e /ran ] && ! grep /ran translation",
        ),
    ] {
        run(change)?;
        terraform.run_with_codes("apply", &[])?.expect_warning(code, &[]).context(change)?;
        run(check)?;
    }
    run("chmod 700 . guard; chgrp adm $token; chmod 640 $token")?;
    terraform.run_with_codes("plan", &["-detailed-exitcode"])?.expect_warning("key-shared", &[])?;
    ensure!(k3s_processes(&lab, &["a1"])? == process, "k3s was restarted");
    Ok(())
}
