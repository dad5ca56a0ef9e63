//! Options that k3s would misread or skip.

use super::*;
use crate::harness::observe::run_on;

#[test]
fn an_empty_list_stays_one_and_a_misspelled_option_is_named() -> Result<()> {
    let lab = k3s_lab("k3s-options", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let k3s = K3sConfiguration::new(&lab, &["a1"])?;
    let with = |more: &str| {
        k3s.clone()
            .with_server("config", format!("{{ disable-agent = true, node-taint = jsonencode([]), {more} }}"))
            .render()
    };
    terraform.write_config_and_init(&with("secret-encryption = true"))?;
    terraform.run_with_codes("apply", &[])?.expect_warning("k3s-unknown-options", &["options: secret-encryption."])?;
    ensure!(!terraform.converge(&with(""))?.contains("k3s-unknown-options"));

    let own_file = "/etc/rancher/k3s/config.yaml";
    let restarted = |trigger: u8| {
        with("")
            .replace("  server = each.key", &format!("  server = each.key\n  restart_triggers = {{ own = {trigger} }}"))
    };
    run_on(&lab, "a1", &format!("echo 'secret-encryption: true' >{own_file}"))?;
    ensure!(terraform.converge(&restarted(1))?.contains("k3s-unknown-options"));
    run_on(&lab, "a1", &format!("rm {own_file}"))?;
    ensure!(!terraform.converge(&restarted(2))?.contains("k3s-unknown-options"));

    // Earlier builds wrote a null.
    run_on(&lab, "a1", r"sed -i 's/: \[\]$/:/' /etc/rancher/k3s/config.yaml.d/50-etcd-k3s.yaml")?;
    terraform.run_with_codes("plan", &[])?.expect_warning("k3s-restarts", &["node-taint"]).map(drop)
}
