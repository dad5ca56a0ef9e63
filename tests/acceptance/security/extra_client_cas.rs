//! Clients whose certificates come from a CA of the company.

use std::fmt::Write as _;

use anyhow::{Result, ensure};
use etcd_lab::{Lab, LabSpec};

use super::revocation::{Held, assert_access, client_hcl};
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{member_start_times, run_etcdctl, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::takeover::adoption::{import_by_id, servers_for_import};

/// Makes `/root/<name>.crt` and its key on a1. The issuer is another such name.
fn issue(lab: &Lab, name: &str, issuer: Option<&str>, is_ca: bool) -> Result<Held> {
    let signer = issuer.map(|issuer| format!("-CA {issuer}.crt -CAkey {issuer}.key")).unwrap_or_default();
    let script = format!(
        "cd /root; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN={name} {signer} \
         -addext basicConstraints=critical,CA:{is_ca} -keyout {name}.key -out {name}.crt 2>/dev/null && cat {name}.crt {name}.key"
    );
    run_on(lab, "a1", &script).map(Held)
}

#[test]
fn clients_of_a_listed_ca_are_users_until_they_are_revoked_or_the_ca_goes() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("extra-cas")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    issue(&lab, "company", None, true)?;
    issue(&lab, "for-etcd", Some("company"), true)?;
    let [app, leaver] = [issue(&lab, "app", Some("for-etcd"), false)?, issue(&lab, "leaver", Some("for-etcd"), false)?];
    let stranger = issue(&lab, "stranger", Some("company"), false)?;
    let pem = |name: &str| lab.read_file("a1", &format!("/root/{name}.crt")).map(|pem| hcl_string(&pem));
    let cluster = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?;
    let with_tls =
        |tls: &str| cluster.clone().with_cluster("tls", format!("{{ {tls} }}")).render() + &client_hcl("own", "");
    let listed = format!("extra_client_cas = [{}]", pem("for-etcd")?);

    terraform.converge(&with_tls(&listed))?;
    let own = Held::of_client(&terraform, "own")?;
    assert_access(&lab, &["a1"], &[&own, &app, &leaver], &[&stranger])?;
    ensure!(
        !lab.exec("a1", "curl -sSk --cert /root/app.crt --key /root/app.key https://127.0.0.1:2380/version")?.success()
    );

    terraform.write_file("main.tf", &with_tls(&format!("{listed}, revoked = [{}]", pem("for-etcd")?)))?;
    terraform.assert_apply_fails_with(&["can't be revoked"])?;
    terraform.converge(&with_tls(&format!("{listed}, revoked = [{}]", pem("leaver")?)))?;
    assert_access(&lab, &["a1"], &[&own, &app], &[&leaver])?;

    for command in
        ["user add root --no-password", "user grant-role root root", "user add app --no-password", "role add app"]
    {
        run_etcdctl(&lab, "a1", command)?;
    }
    for command in ["role grant-permission app readwrite /app", "user grant-role app app", "auth enable"] {
        run_etcdctl(&lab, "a1", command)?;
    }
    let may_put = |key: &str| {
        let login = "--cacert=/etc/etcd/main/pki/client-ca.crt --cert=/root/app.crt --key=/root/app.key";
        let command =
            format!("/opt/etcd/{TESTED_ETCD_VERSION}/etcdctl --endpoints=https://127.0.0.1:2379 {login} put {key} x");
        lab.exec("a1", &command).map(|output| output.success())
    };
    ensure!(may_put("/app")? && !may_put("/other")?);

    let started = member_start_times(&lab, &["a1"])?;
    ensure!(terraform.converge(&with_tls(""))?.contains("restarts"));
    ensure!(member_start_times(&lab, &["a1"])? != started);
    assert_access(&lab, &["a1"], &[&own], &[&app])?;
    terraform.converge(&with_tls(&listed))?;

    terraform.delete_state()?;
    let mut imports = format!("locals {{\nservers = {}\n}}\n", servers_for_import(&lab, &["a1"])?);
    for (kind, to) in
        [("server", "etcd_server.a1"), ("cluster", "etcd_cluster.main"), ("member", "etcd_member.this[\"a1\"]")]
    {
        writeln!(imports, "import {{\nto = {to}\n{}\n}}", import_by_id(kind, "a1"))?;
    }
    terraform.write_file("imports.tf", &imports)?;
    terraform.converge(&cluster.with_cluster("tls", format!("{{ {listed} }}")).render())?;
    assert_access(&lab, &["a1"], &[&own, &app], &[&stranger])
}
