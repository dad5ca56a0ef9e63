//! Everyday edits that put nothing at risk. No guard may refuse one.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use super::delete_watch::DeleteWatch;
use super::prefix::{apply, prefix_hcl};
use super::regrouping::watched;
use super::{key_records, moved_hcl};
use crate::harness::codes::CommandResult;
use crate::harness::configuration::Configuration;
use crate::harness::fixture::ETCD_VERSION;
use crate::harness::rng::SeededRng;
use crate::harness::terraform::{OPENTOFU_VERSION, Terraform};
use crate::lab_prefix;

use Way::*;

const CLIS: [&str; 2] = ["1.15", OPENTOFU_VERSION];
const MEMBER: &str = "etcd_member";
const KEY: &str = "etcd_key";
const PREFIX: &str = "etcd_key_prefix";
const USER: &str = "etcd_user";
const RESOURCE_TYPES: [&str; 7] = [MEMBER, KEY, PREFIX, USER, "etcd_role", "etcd_client_certificate", "etcd_snapshot"];
const KEYS_SPARED: &str = "access-keys-spared";

/// How a user makes an edit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Taint,
    Replace,
    CreateBeforeDestroy,
    ReplaceTriggeredBy,
    Moved,
    Target,
    SavedPlan,
    NoRefresh,
    SlowNeighbor,
}

const WAYS: [Way; 9] =
    [Taint, Replace, CreateBeforeDestroy, ReplaceTriggeredBy, Moved, Target, SavedPlan, NoRefresh, SlowNeighbor];

/// The combinations that the manual or Terraform refuses, with the reason.
const REFUSED: [([Way; 2], &str); 1] =
    [([Moved, Target], "Terraform refuses a `-target` that leaves out the old address of a `moved` block")];

#[derive(Default)]
struct Block {
    moves: usize,
    updates: usize,
    lifecycle: String,
}

/// A cluster, and one block of each resource type that is edited.
struct Workspace<'a> {
    lab: &'a Lab,
    terraform: Terraform<'a>,
    deletes: DeleteWatch<'a>,
    blocks: BTreeMap<&'static str, Block>,
    triggers: usize,
    slow_changes: usize,
}

fn arguments(resource_type: &str, updates: usize) -> String {
    match resource_type {
        MEMBER => format!(
            "server = \"c1\"\nversion = \"{0}\"\nbinary = {{ host_path = \"/opt/etcd/{0}\" }}\nconfig = {{ max-txn-ops = {1} }}",
            ETCD_VERSION,
            200 + updates
        ),
        KEY => format!("key = \"/app/motd\"\nvalue = {updates}"),
        PREFIX => format!("prefix = \"/app/db/\"\nvalues = {{ host = \"db\", port = {updates} }}"),
        USER => {
            format!("name = \"app\"\npassword_wo = \"secret-{updates}\"\npassword_wo_version = {updates} + 1")
        }
        "etcd_role" => format!("name = \"app\"\npermissions = [{{ access = \"read\", prefix = \"/{updates}/\" }}]"),
        "etcd_client_certificate" => format!("common_name = \"app-{updates}\""),
        _ => format!("path = \"main.db\"\non_destroy = \"delete\"\ntriggers = {{ update = {updates} }}"),
    }
}

fn render(blocks: &BTreeMap<&str, Block>, triggers: usize, slow_changes: usize) -> String {
    let mut text = format!(
        "resource \"terraform_data\" \"trigger\" {{ input = {triggers} }}\n\
         resource \"terraform_data\" \"slow\" {{\ntriggers_replace = {slow_changes}\n\
         provisioner \"local-exec\" {{ command = \"sleep 2\" }}\n}}\n\
         resource \"etcd_snapshot\" \"slow\" {{\ncluster = etcd_cluster.main\npath = \"slow.db\"\n\
         triggers = {{ change = {slow_changes} }}\ndepends_on = [etcd_member.this]\n}}\n"
    );
    for (resource_type, Block { moves, updates, lifecycle }) in blocks {
        let order = if *resource_type == MEMBER { "" } else { "depends_on = [etcd_member.this]" };
        text += &format!(
            "resource \"{resource_type}\" \"at_{moves}\" {{\ncluster = etcd_cluster.main\n{}\n{order}\nlifecycle {{\n{lifecycle}}}\n}}\n",
            arguments(resource_type, *updates)
        );
        let address = |index: usize| format!("{resource_type}.at_{index}");
        text.extend((0..*moves).map(|index| moved_hcl(&address(index), &address(index + 1))));
    }
    text
}

impl<'a> Workspace<'a> {
    fn create(lab: &'a Lab, cli: &str, resource_types: &[&'static str]) -> Result<Self> {
        let configuration = match resource_types.contains(&MEMBER) {
            true => Configuration::new(lab, &["a1", "b1", "c1"], ETCD_VERSION)?.members_on(&["a1", "b1"]),
            false => Configuration::new(lab, &["a1"], ETCD_VERSION)?,
        };
        let terraform = Terraform::new(lab, cli)?;
        terraform.write_config_and_init(&configuration.render())?;
        let blocks = resource_types.iter().map(|resource_type| (*resource_type, Block::default())).collect();
        apply(&terraform, &render(&blocks, 0, 0))?.expect_success()?;
        Ok(Self { lab, terraform, deletes: DeleteWatch::start(lab)?, blocks, triggers: 0, slow_changes: 0 })
    }

    /// Replaces the resource if one of the ways asks for that, and updates it otherwise.
    fn edit(&mut self, resource_type: &str, ways: &[Way]) -> Result<()> {
        let has = |way: Way| ways.contains(&way);
        self.blocks.values_mut().for_each(|block| block.lifecycle.clear());
        let block = self.blocks.get_mut(resource_type).context("no such block")?;
        if has(Taint) {
            self.terraform.run(&["taint", &format!("{resource_type}.at_{}", block.moves)])?.ok()?;
        }
        if has(CreateBeforeDestroy) {
            block.lifecycle += "create_before_destroy = true\n";
        }
        if has(ReplaceTriggeredBy) {
            block.lifecycle += "replace_triggered_by = [terraform_data.trigger]\n";
            self.triggers += 1;
        }
        let is_replaced_anyway = has(Taint) || has(ReplaceTriggeredBy);
        let has_replace_option = has(Replace) || (has(CreateBeforeDestroy) && !is_replaced_anyway);
        block.updates += usize::from(!is_replaced_anyway && !has_replace_option);
        block.moves += usize::from(has(Moved));
        self.slow_changes += usize::from(has(SlowNeighbor));

        let address = format!("{resource_type}.at_{}", block.moves);
        let options = [
            has_replace_option.then(|| format!("-replace={address}")),
            has(Target).then(|| format!("-target={address}")),
            has(NoRefresh).then(|| "-refresh=false".to_owned()),
        ];
        let options: Vec<&str> = options.iter().flatten().map(String::as_str).collect();
        self.terraform.write_file("keys.tf", &render(&self.blocks, self.triggers, self.slow_changes))?;
        let mut applied = self.apply(&options, ways)?;
        // Without the plan's notes or a login, nothing tells the old user from that of another state.
        if resource_type == USER && has(CreateBeforeDestroy) && has(SavedPlan) {
            applied.expect_refusal("access-already-exists", &["without a saved plan"])?;
            applied = self.terraform.run_with_codes("apply", &options)?;
        }
        let applied = applied.expect_success()?;
        ensure!(applied.flat_text().contains(&format!("{address}: ")), "nothing was edited: {applied}");
        ensure!(!applied.warning_codes.contains(KEYS_SPARED), "{applied}");
        if has(Target) {
            self.terraform.apply()?;
        }
        self.terraform.assert_empty_plan()?;
        ensure!(key_records(self.lab, "/app/")?.len() == 3);
        self.deletes.expect(&[])
    }

    fn apply(&self, options: &[&str], ways: &[Way]) -> Result<CommandResult> {
        if !ways.contains(&SavedPlan) {
            return self.terraform.run_with_codes("apply", options);
        }
        self.terraform.run_with_codes("plan", &[options, &["-out=saved"]].concat())?.expect_success()?;
        self.terraform.apply_in_other_job("saved")
    }
}

/// One way, or two that are not refused together.
fn random_ways(rng: &mut SeededRng) -> Vec<Way> {
    loop {
        let mut ways: Vec<Way> = (0..2).filter_map(|_| rng.choose(&WAYS)).collect();
        ways.dedup();
        match REFUSED.iter().find(|(refused, _)| refused.iter().all(|way| ways.contains(way))) {
            Some((_, reason)) => eprintln!("not {ways:?}: {reason}"),
            None => return ways,
        }
    }
}

#[test]
fn random_harmless_edits_pass() -> Result<()> {
    let edits: usize = std::env::var("TRIALS").map_or(Ok(10), |text| text.parse())?;
    let mut rng = SeededRng::new();
    for cli in CLIS {
        let lab = LabSpec::standard(&lab_prefix("harmless")).only_hosts(&["a1", "b1", "c1"]).start()?;
        let mut workspace = Workspace::create(&lab, cli, &RESOURCE_TYPES)?;
        for round in 1..=edits.div_ceil(CLIS.len()) {
            let resource_type = rng.choose(&RESOURCE_TYPES).context("no resource type")?;
            let ways = random_ways(&mut rng);
            let story = format!("ACCEPTANCE_SEED={}, {cli}, edit {round}: {resource_type} {ways:?}", rng.seed());
            eprintln!("{story}");
            workspace.edit(resource_type, &ways).context(story)?;
        }
    }
    Ok(())
}

#[test]
fn keys_are_replaced_with_create_before_destroy() -> Result<()> {
    for cli in CLIS {
        let lab = super::single_host_lab("keys-deposed")?;
        let mut workspace = Workspace::create(&lab, cli, &[KEY, PREFIX])?;
        for resource_type in [KEY, PREFIX] {
            for ways in [&[Taint][..], &[ReplaceTriggeredBy, SlowNeighbor], &[SavedPlan, SlowNeighbor]] {
                let edit = workspace.edit(resource_type, &[ways, &[CreateBeforeDestroy]].concat());
                edit.with_context(|| format!("{cli}: {resource_type} {ways:?}"))?;
            }
        }
    }
    Ok(())
}

#[test]
fn a_user_whose_password_cannot_be_tested_is_deposed_without_a_saved_plan() -> Result<()> {
    CLIS.into_iter().try_for_each(|cli| {
        let lab = super::single_host_lab("user-deposed")?;
        Workspace::create(&lab, cli, &[KEY, PREFIX, USER])?.edit(USER, &[SavedPlan, CreateBeforeDestroy]).context(cli)
    })
}

#[test]
fn a_deposed_prefix_leaves_keys_to_its_successor_without_a_warning() -> Result<()> {
    let lab = super::single_host_lab("prefix-deposed")?;
    let hcl = |prefix: &str, values: &str| {
        prefix_hcl("app", prefix, &format!("values = {{ {values} }}\nlifecycle {{ create_before_destroy = true }}"))
    };
    let (terraform, mut deletes) = watched(&lab, &hcl("/app/", r#""db/x/port" = 1, "db/old" = 2, old = 3"#))?;
    terraform.write_file("keys.tf", &hcl("/app/db/", r#""x/port" = 1, old = 2"#))?;
    let replaced = terraform.run_with_codes("apply", &["-replace=etcd_key_prefix.app"])?.expect_success()?;
    ensure!(!replaced.warning_codes.contains(KEYS_SPARED), "{replaced}");
    deletes.expect(&["/app/old"])?;

    terraform.run(&["taint", "etcd_key_prefix.app"])?.ok()?;
    let replaced = apply(&terraform, &hcl("/app/db/x/", "port = 1"))?.expect_success()?;
    ensure!(!replaced.warning_codes.contains(KEYS_SPARED), "{replaced}");
    deletes.expect(&["/app/db/old"])?;
    terraform.assert_empty_plan()
}
