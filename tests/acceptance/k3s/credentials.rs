//! What a removed server keeps of its cluster's secrets.

use super::*;
use crate::harness::observe::run_on;

const HOSTS: [&str; 2] = ["a1", "a2"];
const TOKEN: &str = "the-token-of-the-cluster";

fn keeping_data(k3s: K3sConfiguration) -> K3sConfiguration {
    k3s.with_server("on_destroy", "null").with_cluster("token", hcl_string(TOKEN))
}

fn has_token(lab: &Lab, host: &str) -> Result<bool> {
    Ok(lab.exec(host, &format!("grep -rqI {TOKEN} /var/lib/rancher /etc/rancher /etc/etcd-k3s"))?.success())
}

#[test]
fn only_the_last_server_keeps_the_token_and_the_keys() -> Result<()> {
    let lab = k3s_lab("k3s-keys", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.converge(&keeping_data(K3sConfiguration::new(&lab, &HOSTS)?).render())?;
    // A rejoin has left a copy of these credentials, and a restore those of other data.
    let prepare = "set -e; cd /var/lib/rancher/k3s/server; mkdir db.removed-1 db.removed-2 ../storage; cp -r tls cred db.removed-1
        cp -r tls db.removed-2; echo other >db.removed-2/tls/server-ca.crt; touch tls/root-ca.key tls/intermediate-ca.pem ../storage/file";
    run_on(&lab, "a2", prepare)?;
    terraform.write_file("main.tf", &keeping_data(K3sConfiguration::new(&lab, &["a1"])?).render())?;
    let applied = terraform.run_with_codes("apply", &[])?.expect_success()?;
    let secrets = |host| {
        let names = "-name '*-ca.key' -o -name client.key -o -name passwd -o -name encryption-config.json";
        run_on(&lab, host, &format!("cd /var/lib/rancher/k3s.removed-*/server && find {names} | sort | xargs"))
    };
    let left = secrets("a2")?;
    let (of_other_data, own): (Vec<_>, Vec<_>) = left.split(' ').partition(|file| file.contains("db.removed-2"));
    ensure!(own == ["./tls/root-ca.key"] && of_other_data.len() == 4 && !has_token(&lab, "a2")?, "{left}");
    applied.expect_warning("k3s-own-ca-kept", &["server/tls/root-ca.key", "server/tls/intermediate-ca.pem"])?;
    run_on(&lab, "a2", "cd /var/lib/rancher && ls k3s/storage/file k3s.removed-*/server/db/etcd/member/wal")?;

    // A reset has left a copy, too.
    run_on(&lab, "a1", "cd /var/lib/rancher/k3s/server; cp -r tls tls-1767225600; mkdir tls-of-the-user")?;
    terraform.destroy()?;
    ensure!(secrets("a1")?.contains("./tls/server-ca.key") && has_token(&lab, "a1")?);
    ensure!(secrets("a1")?.contains("./tls-1767225600/server-ca.key"));
    assert_eq!(run_on(&lab, "a1", "ls /var/lib/rancher/k3s/server")?, "tls-of-the-user");
    Ok(())
}

#[test]
fn with_a_datastore_only_the_last_server_keeps_the_token() -> Result<()> {
    let lab = k3s_lab("k3s-keys-store", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let k3s = keeping_data(K3sConfiguration::new(&lab, &HOSTS)?).with_etcd_datastore();
    terraform.converge(&k3s.render())?;
    run_on(&lab, "a1", "! grep -r secrets-encryption /etc/rancher/k3s")?;
    terraform.converge(&k3s.clone().running_on(&["a1"]).render())?;
    ensure!(!has_token(&lab, "a2")?);
    terraform.converge(&k3s.running_on(&[]).render())?;
    run_on(&lab, "a1", &format!("grep {TOKEN} /var/lib/rancher/k3s.removed-*/server/token")).map(drop)
}
