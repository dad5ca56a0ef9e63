//! Members that get another Terraform address, with and without `moved` blocks.

use anyhow::{Context as _, Result, ensure};
use etcd_lab::LabSpec;

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::doc_page::PageSection;
use crate::harness::etcd_version::README_ETCD_VERSION;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::member_start_times;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::usage::production::{module_work_dir, readme_usage_hcl};

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const REFUSAL: &str = "member-block-moved";
const WARNING: &str = "member-block-renamed";

#[test]
fn the_readmes_cluster_moves_into_the_module() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("into-module")).only_hosts(&HOSTS).start()?;
    let terraform = module_work_dir(&lab)?;
    let readme = PageSection::of_page("README.md", "First cluster")?.next_block("hcl")?;
    let server = "server   = each.key\n";
    let binary = format!("{server}binary = {{ host_path = \"/opt/etcd/{README_ETCD_VERSION}\" }}\n");
    terraform.converge(&readme.replace(server, &binary))?;
    let before = member_start_times(&lab, &HOSTS)?;

    let module = readme_usage_hcl("client_name = \"me\"\ndeletion_protection = true")?;
    let only_cluster = "moved {\n  from = etcd_cluster.main\n  to = module.etcd.etcd_cluster.this\n}\n";
    terraform.write_config_and_init(&format!("{module}{only_cluster}"))?;
    for options in [&[][..], &["-refresh=false", "-parallelism=1"]] {
        terraform.run_with_codes("apply", options)?.expect_refusal(REFUSAL, &["moved { from = etcd_member.<old>"])?;
    }

    let mut section = PageSection::of_page("examples/modules/cluster/README.md", "Move a cluster into the module")?;
    let output = terraform.converge(&(module + &section.next_block("hcl")?))?;
    ensure!(output.contains("0 added") && output.contains("0 destroyed"), "{output}");
    ensure!(member_start_times(&lab, &HOSTS)? == before, "members were restarted");
    Ok(())
}

fn with_renamed_block(text: &str, resource_type: &str) -> String {
    text.replace(&format!("{resource_type:?} \"this\""), &format!("{resource_type:?} \"other\""))
}

/// Renames the members' block in the `applied` configuration and in one with a `changed` cluster, and then follows the
/// advice.
pub(crate) fn check_rename_names_moved(
    terraform: &Terraform<'_>,
    resource_type: &str,
    applied: &str,
    changed: &str,
) -> Result<()> {
    let advice = format!("moved {{ from = {resource_type}.<old>");
    let changed = with_renamed_block(changed, resource_type);
    terraform.write_file("main.tf", &changed)?;
    terraform.run_with_codes("apply", &[])?.expect_refusal(REFUSAL, &[&advice])?;
    terraform.write_file("main.tf", &with_renamed_block(applied, resource_type))?;
    terraform.run_with_codes("plan", &[])?.expect_warning(WARNING, &[&advice])?;

    let moved = format!("moved {{\n  from = {resource_type}.this\n  to = {resource_type}.other\n}}\n");
    terraform.converge(&(changed + &moved)).map(drop)
}

/// Adds the first member of `earlier_state` to the state as a deposed object.
fn add_deposed_member(terraform: &Terraform<'_>, earlier_state: &serde_json::Value) -> Result<()> {
    let mut state = read_state(terraform)?;
    let mut deposed = member_objects(&mut earlier_state.clone())?[0].clone();
    deposed["deposed"] = "0a1b2c3d".into();
    member_objects(&mut state)?.push(deposed);
    terraform.write_file("terraform.tfstate", &state.to_string())
}

fn read_state(terraform: &Terraform<'_>) -> Result<serde_json::Value> {
    Ok(serde_json::from_slice(&std::fs::read(terraform.work_dir().join("terraform.tfstate"))?)?)
}

fn member_objects(state: &mut serde_json::Value) -> Result<&mut Vec<serde_json::Value>> {
    let mut resources = state["resources"].as_array_mut().into_iter().flatten();
    let members = resources.find(|resource| resource["type"] == "etcd_member");
    members.and_then(|members| members["instances"].as_array_mut()).context("the state has no members")
}

#[test]
fn a_renamed_member_needs_moved_and_a_replaced_one_does_not() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("needs-moved")).only_hosts(&HOSTS).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &HOSTS)?;
    let terraform = &fixture.terraform;
    let before = member_start_times(&lab, &HOSTS)?;
    let render = |instance: &str, is_protected: &str| -> Result<String> {
        let configuration = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?
            .with_server("a1", "instance_id", hcl_string(instance))
            .with_cluster("deletion_protection", is_protected);
        Ok(configuration.render())
    };
    let passes = |command: &str, options: &[&str]| -> Result<()> {
        let result = terraform.run_with_codes(command, options)?.expect_success()?;
        ensure!(!result.warning_codes.contains(WARNING), "{result}");
        Ok(())
    };
    let (applied, changed) = (render("one", "false")?, render("one", "true")?);
    let member = "etcd_member.this[\"a1\"]";
    let replace = format!("-replace={member}");
    let server = "server = each.key\n";

    // Each of these plans changes the cluster.
    let earlier_state = read_state(terraform)?;
    let create_first = format!("{server}lifecycle {{ create_before_destroy = true }}\n");
    terraform.write_file("main.tf", &applied.replace(server, &create_first))?;
    passes("apply", &[&replace, "-refresh=false"])?;
    add_deposed_member(terraform, &earlier_state)?;
    terraform.write_file("main.tf", &changed)?;
    passes("plan", &[&replace, "-refresh=false"])?;
    terraform.run(&["taint", member])?.ok()?;
    passes("plan", &[])?;
    terraform.run(&["untaint", member])?.ok()?;
    terraform.converge(&applied)?;

    // The member's key changes together with its machine.
    let new_machine = render("two", "false")?
        .replace("toset([\"a1\"", "toset([\"a1-two\"")
        .replace(server, "server = substr(each.key, 0, 2)\n");
    terraform.write_file("main.tf", &new_machine)?;
    passes("plan", &[])?;

    check_rename_names_moved(terraform, "etcd_member", &applied, &changed)?;

    // To the provider, a deposed object without a successor looks like an object at another address.
    let mut state = read_state(terraform)?;
    member_objects(&mut state)?[0]["deposed"] = "0a1b2c3d".into();
    terraform.write_file("terraform.tfstate", &state.to_string())?;
    let renamed = with_renamed_block(&applied, "etcd_member");
    terraform.write_file("main.tf", &renamed)?;
    terraform.run_with_codes("plan", &[])?.expect_refusal(REFUSAL, &["terraform state rm"])?;
    terraform.run(&["state", "rm", "etcd_member.other[\"a1\"]"])?.ok()?;
    terraform.converge(&renamed)?;
    ensure!(member_start_times(&lab, &HOSTS)? == before, "members were restarted");
    Ok(())
}
