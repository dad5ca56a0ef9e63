//! Access control: roles, users, and all other operations of the provider while it is on, with a client that is an etcd
//! user.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};
use terraform_provider_etcd::etcd::certificates::{Ca, LeafRequest, PrivateKeyPem};
use time::OffsetDateTime;

use crate::bootstrap::rebootstrap::move_to_provider_alias;
use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::extent::TestExtent;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{eventually, leftovers, member_list, member_start_times, run_etcdctl};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];

/// The HCL of roles, users, enabled access control, and a status data source.
pub(crate) const ACCESS_CONTROL_HCL: &str = r#"
resource "etcd_role" "writer" {
  cluster     = etcd_cluster.main
  name        = "writer"
  permissions = [{ access = "readwrite", prefix = "written/" }, { access = "read", key = "motd" }]
  depends_on  = [etcd_member.this]
}
resource "etcd_user" "writer" {
  cluster = etcd_cluster.main
  name    = "writer"
  roles   = [etcd_role.writer.name]
}
resource "etcd_user" "guest" {
  cluster             = etcd_cluster.main
  name                = "guest"
  roles               = [etcd_role.writer.name]
  password_wo         = "correct horse"
  password_wo_version = 1
}
resource "etcd_auth" "main" {
  cluster    = etcd_cluster.main
  depends_on = [etcd_user.writer, etcd_user.guest]
}
data "etcd_cluster_status" "main" {
  cluster    = etcd_cluster.main
  depends_on = [etcd_auth.main]
}
output "healthy"  { value = data.etcd_cluster_status.main.healthy }
output "problems" { value = data.etcd_cluster_status.main.problems }
"#;

/// Issues a client certificate with the common name `writer`, and installs it on these hosts.
pub(crate) fn install_writer_certificate(lab: &Lab, terraform: &Terraform<'_>, hosts: &[&str]) -> Result<()> {
    let cluster = terraform.attributes("etcd_cluster.main")?;
    let authority = &cluster["certificate_authorities"]["client"];
    let text = |name: &str| authority[name].as_str().map(str::to_owned).context("no authority");
    let ca = Ca::from_pem(&text("certificate")?, &PrivateKeyPem::new(text("private_key")?))?;
    let leaf = ca.issue(&LeafRequest::for_client("writer"), OffsetDateTime::now_utc())?;
    for host in hosts {
        lab.exec(host, "mkdir -p /etc/plain-client")?.ok()?;
        for (file, contents) in
            [("ca.crt", ca.cert_pem()), ("client.crt", &leaf.cert_pem), ("client.key", leaf.key_pem.expose())]
        {
            lab.write_file(host, &format!("/etc/plain-client/{file}"), contents.as_bytes())?;
        }
    }
    Ok(())
}

/// Runs `etcdctl` on the host with the certificate and key at the path `pair`. Returns whether it succeeded, and its
/// output.
fn etcdctl_with_certificate(
    lab: &Lab,
    host: &str,
    version: &str,
    pair: &str,
    arguments: &str,
) -> Result<(bool, String)> {
    let script = format!(
        "ETCDCTL_API=3 /opt/etcd/{version}/etcdctl --command-timeout=5s --endpoints=https://127.0.0.1:2379 \
         --cacert=/etc/etcd/main/pki/client-ca.crt --cert={pair}.crt --key={pair}.key {arguments}"
    );
    let output = lab.exec(host, &script)?;
    Ok((output.success(), output.stdout + &output.stderr))
}

/// Checks that access control is on and enforces the roles of [`ACCESS_CONTROL_HCL`] for their users, and that the
/// cluster is healthy.
pub(crate) fn assert_access_control_works(
    lab: &Lab,
    terraform: &Terraform<'_>,
    host: &str,
    version: &str,
) -> Result<()> {
    let (client, own) = ("/etc/plain-client/client", "/etc/etcd/main/pki/server");
    ensure!(etcdctl_with_certificate(lab, host, version, client, "put written/x 1")?.0);
    assert_permission_denied(&etcdctl_with_certificate(lab, host, version, client, "put motd bye")?)?;
    assert_permission_denied(&etcdctl_with_certificate(lab, host, version, own, "get written/x")?)?;
    let guest = etcdctl_with_certificate(lab, host, version, own, "--user 'guest:correct horse' put written/x 2")?;
    ensure!(guest.0, "{guest:?}");
    let outputs = terraform.state()?["values"]["outputs"].take();
    ensure!(outputs["healthy"]["value"] == true, "{outputs:#}");
    Ok(())
}

fn assert_permission_denied(output: &(bool, String)) -> Result<()> {
    ensure!(!output.0 && output.1.contains("permission denied"), "not denied: {output:?}");
    Ok(())
}

#[test]
fn everything_goes_on_with_access_control_on_3_5() -> Result<()> {
    check_operations_with_access_control("access-35", "3.5.30")
}

#[test]
fn everything_goes_on_with_access_control_on_3_6() -> Result<()> {
    check_operations_with_access_control("access-36", "3.6.16")
}

#[test]
fn everything_goes_on_with_access_control_on_3_4() -> Result<()> {
    check_operations_with_access_control("access-34", "3.4.23")
}

#[test]
fn everything_goes_on_with_access_control_on_3_7() -> Result<()> {
    check_operations_with_access_control("access-37", "3.7.5")
}

fn check_operations_with_access_control(name: &str, version: &str) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(name)).start()?;
    let mut fixture = ClusterFixture::bootstrap_with_version(&lab, &THREE_HOSTS, version)?;
    let of = |hosts: &[&str]| Configuration::new(&lab, hosts, version);
    let apply = |fixture: &ClusterFixture<'_>, configuration: &Configuration, what: &str| -> Result<()> {
        fixture.terraform.write_file("main.tf", &(configuration.render() + ACCESS_CONTROL_HCL))?;
        let began = std::time::Instant::now();
        fixture.terraform.apply().with_context(|| what.to_owned())?;
        eprintln!("{what}, with access control on, etcd {version}: applied in {:.1?}", began.elapsed());
        fixture.assert_healthy().with_context(|| what.to_owned())
    };
    install_writer_certificate(&lab, &fixture.terraform, &["a1", "a2", "b1", "b2", "c1"])?;
    run_etcdctl(&lab, "a1", "put motd hello")?;
    run_etcdctl(&lab, "a1", "put secret 42")?;
    apply(&fixture, &of(&THREE_HOSTS)?, "roles, users and access control")?;

    // The permissions are enforced.
    let (client, own) = ("/etc/plain-client/client", "/etc/etcd/main/pki/server");
    let writer_says = |arguments: &str| etcdctl_with_certificate(&lab, "b1", version, client, arguments);
    ensure!(writer_says("get motd")?.1.contains("hello"));
    ensure!(writer_says("put written/x 1")?.0);
    assert_permission_denied(&writer_says("put motd bye")?)?;
    assert_permission_denied(&writer_says("get secret")?)?;
    assert_permission_denied(&writer_says("user list")?)?;
    assert_permission_denied(&etcdctl_with_certificate(&lab, "b1", version, own, "get secret")?)?;
    let guest = etcdctl_with_certificate(&lab, "b1", version, own, "--user 'guest:correct horse' get motd")?;
    ensure!(guest.1.contains("hello"), "{guest:?}");
    let key = lab.exec("b1", "stat -c '%U %a' /etc/etcd/main/pki/operator.key")?.ok()?;
    ensure!(key.trim() == "root 600", "{key}");
    let state = std::fs::read_to_string(fixture.terraform.work_dir().join("terraform.tfstate"))?;
    ensure!(!state.contains("correct horse"), "the password is in the state");

    // Manual changes show as drift and are repaired. Users that others made stay.
    run_etcdctl(&lab, "a1", "role grant-permission writer read secret")?;
    run_etcdctl(&lab, "a1", "user revoke-role writer writer")?;
    run_etcdctl(&lab, "a1", "user add theirs --no-password")?;
    ensure!(fixture.terraform.assert_empty_plan().is_err(), "drift is not shown");
    apply(&fixture, &of(&THREE_HOSTS)?, "drift")?;
    assert_permission_denied(&writer_says("get secret")?)?;
    ensure!(writer_says("put written/x 2")?.0);
    ensure!(run_etcdctl(&lab, "a1", "user list")?.contains("theirs"));

    // Lost from the state, and brought back.
    let servers: Vec<String> = THREE_HOSTS
        .iter()
        .map(|host| {
            let address = lab.private_address(host)?;
            let public = lab.public_address(host)?.context("no public address")?;
            let site = lab.spec().site_of(host)?;
            Ok(format!(r#""{host}":{{"network":"{site}","private_address":"{address}","public_address":"{public}"}}"#))
        })
        .collect::<Result<_>>()?;
    let servers = format!("{{{}}}", servers.join(","));
    for (resource, name) in [
        ("etcd_role.writer", r#""name":"writer","#),
        ("etcd_user.writer", r#""name":"writer","#),
        ("etcd_auth.main", ""),
    ] {
        fixture.terraform.run(&["state", "rm", resource])?.ok()?;
        let id = format!(r#"{{"cluster":"main",{name}"servers":{servers}}}"#);
        let import = ["import", "-input=false", "-no-color", resource, id.as_str()];
        fixture.terraform.run(&import)?.ok().with_context(|| resource.to_owned())?;
    }
    fixture.terraform.assert_empty_plan().context("after the import")?;

    // Everything else, while the client that is a user writes.
    let writer = Writer::start(&lab, &THREE_HOSTS)?;
    writer.add_host("a2");
    fixture.member_hosts = vec!["a1", "a2", "b1", "c1"];
    apply(&fixture, &of(&fixture.member_hosts)?, "3 to 4")?;
    writer.remove_host("a1");
    fixture.member_hosts = vec!["a2", "b1", "c1"];
    apply(&fixture, &of(&fixture.member_hosts)?, "4 to 3")?;
    let option =
        |hosts: &[&str]| Ok::<_, anyhow::Error>(of(hosts)?.with_member("config", "{ \"snapshot-count\" = \"20000\" }"));
    let before = member_start_times(&lab, &fixture.member_hosts)?;
    apply(&fixture, &option(&fixture.member_hosts)?, "another option")?;
    for (host, time) in member_start_times(&lab, &fixture.member_hosts)? {
        ensure!(before[&host] != time, "{host} was not restarted");
    }
    lab.power_off("b1")?;
    writer.remove_host("b1");
    writer.add_host("b2");
    fixture.member_hosts = vec!["a2", "b2", "c1"];
    apply(&fixture, &option(&fixture.member_hosts)?, "a dead server replaced")?;
    ensure!(member_list(&lab, "a2")?.len() == 3);
    let outputs = fixture.terraform.state()?["values"]["outputs"].take();
    ensure!(outputs["healthy"]["value"] == true, "{outputs:#}");
    let written = writer.stop()?;
    eprintln!("all of it, etcd {version}: {written}");
    written.assert_nothing_lost()?;

    // CAs rotated: the client that is a user needs another certificate from then on, and root's is renewed.
    for step in ["both are trusted", "the new ones issue", "the old ones are gone"] {
        let rotated = option(&fixture.member_hosts)?.with_cluster("tls", "{ ca_rotation = \"once\" }");
        fixture.terraform.write_file("main.tf", &(rotated.render() + ACCESS_CONTROL_HCL))?;
        fixture.terraform.apply_rotation_step().with_context(|| step.to_owned())?;
    }
    eventually("the cluster is whole", || Ok(fixture.assert_healthy().is_ok()))?;

    // A configuration can't lock root out.
    let root = "resource \"etcd_user\" \"root\" {\n  cluster = etcd_cluster.main\n  name = \"root\"\n  roles = []\n}\n";
    let rotated = option(&fixture.member_hosts)?.with_cluster("tls", "{ ca_rotation = \"once\" }");
    fixture.terraform.write_file("main.tf", &(rotated.render() + ACCESS_CONTROL_HCL + root))?;
    let refused = fixture.terraform.apply_expecting_failure()?;
    ensure!(refused.contains("no user could administer the cluster"), "{refused}");
    fixture.terraform.write_file("main.tf", &(rotated.render() + ACCESS_CONTROL_HCL))?;

    fixture.terraform.destroy()?;
    for host in &fixture.member_hosts {
        let left = leftovers(&lab, host)?;
        ensure!(left.is_empty(), "left on {host}: {left}");
    }
    Ok(())
}

/// etcd refuses a write that meets a change of users or roles, so each of these blocks gets into the way of the others.
/// Those that a create finds there already have a key in etcd, which is deleted with them.
#[test]
fn many_roles_and_users_change_at_once() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("access-many")).only_hosts(&["a1"]).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &["a1"])?;
    let base = Configuration::new(&lab, &["a1"], ETCD_VERSION)?.render();
    let many = r#"
resource "etcd_role" "many" {
  count       = 20
  cluster     = etcd_cluster.main
  name        = "role-${count.index}"
  permissions = [{ access = "read", prefix = "${count.index}/" }]
  depends_on  = [etcd_member.this]
}
resource "etcd_user" "many" {
  count   = 20
  cluster = etcd_cluster.main
  name    = "user-${count.index}"
  roles   = [etcd_role.many[count.index].name]
}
"#;
    let auth =
        "resource \"etcd_auth\" \"main\" {\n  cluster    = etcd_cluster.main\n  depends_on = [etcd_member.this]\n}\n";
    fixture.terraform.write_file("main.tf", &format!("{base}{auth}"))?;
    fixture.terraform.apply()?;
    fixture.terraform.write_file("main.tf", &format!("{base}{auth}{many}"))?;
    fixture.terraform.apply()?;
    fixture.terraform.run(&["state", "rm", "etcd_role.many", "etcd_user.many"])?.ok()?;
    fixture.terraform.apply()?;
    fixture.terraform.write_file("main.tf", &base)?;
    fixture.terraform.apply()?;
    for kind in ["user", "role"] {
        let left = run_etcdctl(&lab, "a1", &format!("{kind} list"))?;
        ensure!(left.trim() == "root", "{kind}s are left: {left}");
    }
    Ok(())
}

/// During the replacement, clients have the same permissions as before and after it.
#[test]
fn roles_and_access_control_are_replaced() -> Result<()> {
    check_access_control_replacement("access-replaced", TestExtent::Core)
}

#[test]
fn roles_and_access_control_are_tainted_deposed_and_moved() -> Result<()> {
    check_access_control_replacement("access-whole", TestExtent::Full)
}

fn check_access_control_replacement(name: &str, extent: TestExtent) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(&["a1"]).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &["a1"])?;
    install_writer_certificate(&lab, &fixture.terraform, &["a1"])?;
    run_etcdctl(&lab, "a1", "put motd hello")?;
    let access = ACCESS_CONTROL_HCL.split("data \"").next().unwrap_or_default();
    let text = Configuration::new(&lab, &["a1"], ETCD_VERSION)?.render() + access;
    fixture.terraform.write_file("main.tf", &text)?;
    fixture.terraform.apply()?;
    let rights = || -> Result<()> {
        let says =
            |arguments| etcdctl_with_certificate(&lab, "a1", ETCD_VERSION, "/etc/plain-client/client", arguments);
        ensure!(says("put written/x 1")?.0, "the user has lost its role");
        assert_permission_denied(&says("put motd bye")?)?;
        let off = "journalctl -u etcd-main -o cat | grep -c 'disabled authentication'";
        let off = lab.exec("a1", off)?.stdout;
        ensure!(off.trim() == "0", "access control was off {off} times");
        Ok(())
    };
    rights()?;
    // Each change of users, roles or access control counts it up.
    let revision = || run_etcdctl(&lab, "a1", "auth status");
    let before = revision()?;
    for replaced in ["etcd_role.writer", "etcd_auth.main", "etcd_user.writer"] {
        for &tainted in extent.pick(&[false][..], &[false, true][..]) {
            let replace = format!("-replace={replaced}");
            let mut apply = vec!["apply", "-auto-approve", "-input=false", "-no-color"];
            match tainted {
                true => drop(fixture.terraform.run(&["taint", replaced])?.ok()?),
                false => apply.push(&replace),
            }
            let output = fixture.terraform.run(&apply)?.ok()?;
            ensure!(output.contains("1 added, 0 changed, 1 destroyed"), "{output}");
            rights().with_context(|| replaced.to_owned())?;
            ensure!(revision()? == before, "{replaced}: something was changed in between");
            fixture.terraform.assert_empty_plan()?;
        }
    }
    fixture.terraform.run(&["apply", "-auto-approve", "-replace=etcd_user.guest"])?.ok()?;
    let own = "/etc/etcd/main/pki/server";
    let guest =
        etcdctl_with_certificate(&lab, "a1", ETCD_VERSION, own, "--user 'guest:correct horse' put written/x 2")?;
    ensure!(guest.0, "{guest:?}");

    // With other permissions at the same time.
    let fewer = text.replace(", { access = \"read\", key = \"motd\" }", "");
    ensure!(fewer != text);
    fixture.terraform.write_file("main.tf", &fewer)?;
    let replace = ["apply", "-auto-approve", "-input=false", "-no-color", "-replace=etcd_role.writer"];
    fixture.terraform.run(&replace)?.ok()?;
    rights()?;
    let role = run_etcdctl(&lab, "a1", "role get writer")?;
    ensure!(role.contains("written/") && !role.contains("motd"), "{role}");
    fixture.terraform.write_file("main.tf", &text)?;
    fixture.terraform.apply()?;

    // Their blocks get other names: refused without `moved`, and nothing to do with it.
    let mut renamed = text.clone();
    let mut moved = String::new();
    for (kind, name) in [("role", "writer"), ("user", "writer"), ("auth", "main")] {
        renamed = renamed
            .replace(&format!("\"etcd_{kind}\" \"{name}\""), &format!("\"etcd_{kind}\" \"other\""))
            .replace(&format!("etcd_{kind}.{name}"), &format!("etcd_{kind}.other"));
        moved += &format!("moved {{\n  from = etcd_{kind}.{name}\n  to   = etcd_{kind}.other\n}}\n");
    }
    fixture.terraform.write_file("main.tf", &renamed)?;
    let refused = fixture.terraform.apply_expecting_failure()?;
    ensure!(refused.contains("from = etcd_role.<old>"), "{refused}");
    let only_auth = text.replace("\"etcd_auth\" \"main\"", "\"etcd_auth\" \"other\"");
    let aliased = move_to_provider_alias(&only_auth, &["\"etcd_auth\" \"other\" {"])?;
    for text in [only_auth, aliased] {
        fixture.terraform.write_file("main.tf", &text)?;
        let refused = fixture.terraform.apply_expecting_failure()?;
        ensure!(refused.contains("from = etcd_auth.<old>"), "{refused}");
    }
    rights()?;
    if extent == TestExtent::Core {
        return Ok(());
    }

    // An apply with `create_before_destroy` was cut off: the state has the old object, and not yet the new one.
    let file = fixture.terraform.work_dir().join("terraform.tfstate");
    let mut state: serde_json::Value = serde_json::from_str(&std::fs::read_to_string(&file)?)?;
    for resource in state["resources"].as_array_mut().context("no resources")? {
        if resource["type"] == "etcd_auth" {
            resource["instances"][0]["deposed"] = "0a1b2c3d".into();
        }
    }
    std::fs::write(&file, state.to_string())?;
    fixture.terraform.write_file("main.tf", &text)?;
    let refused = fixture.terraform.apply_expecting_failure()?;
    ensure!(refused.contains("Run `terraform state rm`"), "{refused}");
    fixture.terraform.run(&["state", "rm", "etcd_auth.main"])?.ok()?;
    fixture.terraform.apply()?;
    fixture.terraform.assert_empty_plan()?;
    rights()?;

    fixture.terraform.write_file("main.tf", &(renamed + &moved))?;
    fixture.terraform.apply()?;
    fixture.terraform.assert_empty_plan()?;
    rights()?;

    // Terraform makes a normal plan first, in which they are created again.
    for address in ["etcd_role.other", "etcd_user.other", "etcd_auth.other", "etcd_cluster.main"] {
        fixture.terraform.run(&["taint", address])?.ok()?;
    }
    fixture.terraform.destroy().map(drop)
}

/// A plan and an apply work after root's certificates on the servers have expired, although no other certificate there
/// has full access. The apply leaves new, short-lived ones.
#[test]
fn an_apply_renews_roots_expired_certificates() -> Result<()> {
    let version = TESTED_ETCD_VERSION;
    let lab = LabSpec::standard(&lab_prefix("access-ended")).only_hosts(&THREE_HOSTS).start()?;
    let fixture = ClusterFixture::bootstrap_with_version(&lab, &THREE_HOSTS, version)?;
    // Without the status data source, which is a change of its own.
    let access = ACCESS_CONTROL_HCL.split("data \"").next().unwrap_or_default();
    let configuration = Configuration::new(&lab, &THREE_HOSTS, version)?.render() + access;
    fixture.terraform.write_file("main.tf", &configuration)?;
    fixture.terraform.apply()?;
    let cluster = fixture.terraform.attributes("etcd_cluster.main")?;
    let authority = &cluster["certificate_authorities"]["client"];
    let text = |name: &str| authority[name].as_str().map(str::to_owned).context("no authority");
    let ca = Ca::from_pem(&text("certificate")?, &PrivateKeyPem::new(text("private_key")?))?;
    let request = LeafRequest::for_client("root").with_lifetime(time::Duration::days(120));
    let leaf = ca.issue(&request, OffsetDateTime::now_utc() - time::Duration::days(121))?;
    for host in THREE_HOSTS {
        for (ending, contents) in [("crt", &leaf.cert_pem[..]), ("key", leaf.key_pem.expose())] {
            let file = format!("/etc/etcd/main/pki/operator.{ending}");
            lab.exec(host, &format!("cat >{file} <<'PEM'\n{contents}PEM"))?.ok()?;
        }
        let own = etcdctl_with_certificate(&lab, host, version, "/etc/etcd/main/pki/operator", "get k")?;
        ensure!(!own.0, "an ended certificate is accepted: {own:?}");
    }
    let before = member_start_times(&lab, &THREE_HOSTS)?;
    let plan = fixture.terraform.run(&["plan", "-input=false", "-detailed-exitcode", "-no-color"])?;
    ensure!(
        plan.code == 2 && plan.stdout.contains("/etc/etcd/main/pki/operator.crt"),
        "exit code {}: {}{}",
        plan.code,
        plan.stdout,
        plan.stderr
    );
    fixture.terraform.apply()?;
    fixture.terraform.assert_empty_plan()?;
    ensure!(member_start_times(&lab, &THREE_HOSTS)? == before, "a member was restarted for it");
    for host in THREE_HOSTS {
        let ends = |days: u32| -> Result<bool> {
            let seconds = days * 86400;
            let script = format!("openssl x509 -in /etc/etcd/main/pki/operator.crt -noout -checkend {seconds}");
            Ok(!lab.exec(host, &script)?.success())
        };
        ensure!(!ends(3600)?, "it does not last as long as its authority");
        ensure!(etcdctl_with_certificate(&lab, host, version, "/etc/etcd/main/pki/operator", "user list")?.0);
    }
    fixture.assert_healthy()
}

#[test]
fn without_tls_there_is_no_access_control() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("access-plain")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let configuration =
        Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?.with_cluster("tls", "{ enabled = false }");
    terraform.write_config_and_init(&(configuration.render() + ACCESS_CONTROL_HCL))?;
    let refused = terraform.apply_expecting_failure()?;
    ensure!(refused.contains("Access control needs TLS"), "{refused}");
    Ok(())
}

#[test]
fn a_version_with_the_bypass_warns_until_it_is_upgraded() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("access-bypass")).only_hosts(&["a1"]).start()?;
    let auth =
        "resource \"etcd_auth\" \"main\" {\n  cluster = etcd_cluster.main\n  depends_on = [etcd_member.this]\n}\n";
    let on = |version| anyhow::Ok(Configuration::new(&lab, &["a1"], version)?.render() + auth);
    let has_reconnect_service = || anyhow::Ok(lab.exec("a1", "systemctl is-active etcd-reconnect@main")?.success());
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&on("3.6.16")?)?;
    for command in ["apply", "plan"] {
        terraform.run_with_codes(command, &[])?.expect_warning("access-version-vulnerable", &["3.6.18"])?;
    }
    ensure!(has_reconnect_service()?);
    terraform.converge(&on("3.7.5")?)?;
    let plan = terraform.run_with_codes("plan", &[])?.expect_success()?;
    ensure!(!plan.warning_codes.contains("access-version-vulnerable"), "{plan}");
    ensure!(!has_reconnect_service()?);
    Ok(())
}
