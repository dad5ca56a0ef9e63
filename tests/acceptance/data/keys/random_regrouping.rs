//! Keys are regrouped at random among prefixes and `etcd_key` blocks, by a user who follows each refusal's advice.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};

use super::prefix::{apply, prefix_hcl};
use super::regrouping::watched;
use super::{block_hcl, import_hcl, key_records, moved_hcl, removed_hcl, single_host_lab};
use crate::harness::rng::SeededRng;
use crate::harness::terraform::Terraform;

const KEYS: [&str; 6] = ["/app/a", "/app/db/a", "/app/db/b", "/app/web/a", "/app/web/x/a", "/app/web/x/b"];
const PREFIX_SETS: [&[&str]; 5] =
    [&[], &["/app/"], &["/app/db/", "/app/web/"], &["/app/web/x/", "/app/db/"], &["/app/web/"]];
const MAX_APPLIES: usize = 10;

#[derive(Clone, Debug)]
struct Block {
    resource_type: &'static str,
    /// The key or the prefix.
    name: &'static str,
    keys: BTreeSet<&'static str>,
}

/// Blocks by their addresses.
type Layout = BTreeMap<String, Block>;

fn random_blocks(rng: &mut SeededRng) -> Vec<Block> {
    let empty_prefix = |name: &&'static str| Block { resource_type: "etcd_key_prefix", name, keys: BTreeSet::new() };
    let mut blocks: Vec<Block> = rng.choose(&PREFIX_SETS).unwrap_or_default().iter().map(empty_prefix).collect();
    for key in KEYS {
        match blocks.iter_mut().find(|block| key.starts_with(block.name)) {
            Some(prefix) if rng.fraction() < 0.7 => drop(prefix.keys.insert(key)),
            _ => blocks.push(Block { resource_type: "etcd_key", name: key, keys: [key].into() }),
        }
    }
    blocks
}

/// A block mostly keeps its address. Otherwise it takes that of any other block, or a new one.
fn random_layout(rng: &mut SeededRng, old: &Layout, round: usize) -> Layout {
    let mut layout = Layout::new();
    for (index, block) in random_blocks(rng).into_iter().enumerate() {
        let takes_any = rng.fraction() < 0.2;
        let reused = old.iter().find(|(address, old)| {
            old.resource_type == block.resource_type
                && (takes_any || old.name == block.name)
                && !layout.contains_key(*address)
        });
        let new_address = format!("{}.r{round}_{index}", block.resource_type);
        layout.insert(reused.map_or(new_address, |(address, _)| address.clone()), block);
    }
    layout
}

fn render(layout: &Layout, value: usize) -> String {
    let render_block = |(address, block): (&String, &Block)| {
        let label = &address[block.resource_type.len() + 1..];
        if block.resource_type == "etcd_key" {
            return block_hcl("resource \"etcd_key\"", label, &format!("key = {:?}\nvalue = {value}", block.name));
        }
        let names: Vec<&str> = block.keys.iter().map(|key| &key[block.name.len()..]).collect();
        prefix_hcl(
            label,
            block.name,
            &format!("values = {{ for name in {names:?} : name => {value} }}\ndelete_other_keys = true"),
        )
    };
    layout.iter().map(render_block).collect()
}

struct User<'a> {
    terraform: &'a Terraform<'a>,
    state: Layout,
    layout: Layout,
    /// The `moved` blocks, from the new address to the one in the state.
    moved: BTreeMap<String, String>,
    removed: String,
    /// The names of the blocks that are imported.
    imported: BTreeSet<&'static str>,
}

impl User<'_> {
    /// Applies until that succeeds, and returns the number of refusals.
    fn converge(&mut self, round: usize) -> Result<usize> {
        for refusals in 0..MAX_APPLIES {
            let mut text = render(&self.layout, round / 2) + &self.removed;
            text.extend(self.moved.iter().map(|(to, from)| moved_hcl(from, to)));
            let imported = self.layout.iter().filter(|(_, block)| self.imported.contains(block.name));
            text.extend(imported.map(|(address, block)| import_hcl(address, block.name)));
            let result = apply(self.terraform, &text)?;
            let has_error = |code: &str| result.error_codes.contains(code);
            if result.output.success() {
                return Ok(refusals);
            } else if has_error("access-block-moved") || has_error("resource-at-two-addresses") {
                self.write_moved_blocks(round);
            } else if has_error("access-keys-regrouped") {
                self.forget_and_import(&result.flat_text())?;
            } else if has_error("access-prefix-overlaps") && result.output.stdout.contains("Plan:") {
                self.import_failed_creates(&result.flat_text())?;
            } else {
                bail!("{text}\n{result}");
            }
        }
        bail!("the advice leads nowhere")
    }

    fn write_moved_blocks(&mut self, round: usize) {
        for (index, block) in std::mem::take(&mut self.layout).into_values().enumerate() {
            let address = format!("{}.moved{round}_{index}", block.resource_type);
            if let Some((old_address, old)) = self.state.clone().into_iter().find(|(_, old)| old.name == block.name) {
                self.state.remove(&old_address);
                self.state.insert(address.clone(), old);
                self.moved.insert(address.clone(), old_address);
                self.imported.remove(block.name);
            }
            self.layout.insert(address, block);
        }
    }

    fn forget_and_import(&mut self, message: &str) -> Result<()> {
        for (address, old) in self.state.clone() {
            if !message.contains(&format!("from the {} {:?}, although", old.resource_type, old.name)) {
                continue;
            }
            if message.contains(&format!("forget the {} {:?}", old.resource_type, old.name)) {
                self.removed += &removed_hcl(&address);
                self.state.remove(&address);
                self.import_blocks_with(&old)?;
            } else {
                self.state_rm(&address)?;
            }
        }
        Ok(())
    }

    fn import_failed_creates(&mut self, message: &str) -> Result<()> {
        for (address, block) in self.layout.clone() {
            if message.contains(&format!("with {address},")) {
                if self.state.remove(&address).is_some() {
                    self.terraform.run(&["state", "rm", &address])?.ok()?;
                }
                self.imported.insert(block.name);
            }
        }
        Ok(())
    }

    fn state_rm(&mut self, address: &str) -> Result<()> {
        let Some(old) = self.state.remove(address) else {
            return Ok(());
        };
        let moved_from = self.moved.remove(address);
        self.terraform.run(&["state", "rm", moved_from.as_deref().unwrap_or(address)])?.ok()?;
        self.import_blocks_with(&old)
    }

    fn import_blocks_with(&mut self, forgotten: &Block) -> Result<()> {
        for (address, block) in self.layout.clone() {
            if block.name == forgotten.name || !block.keys.is_disjoint(&forgotten.keys) {
                self.imported.insert(block.name);
                self.state_rm(&address)?;
            }
        }
        Ok(())
    }
}

#[test]
fn random_regroupings_delete_no_key() -> Result<()> {
    let rounds: usize = std::env::var("TRIALS").map_or(Ok(10), |text| text.parse())?;
    let mut rng = SeededRng::new();
    let lab = single_host_lab("regroup-random")?;
    let mut layout = random_layout(&mut rng, &Layout::new(), 0);
    let (terraform, mut deletes) = watched(&lab, &render(&layout, 0))?;
    let mut refusals = 0;
    for round in 1..=rounds {
        let next = random_layout(&mut rng, &layout, round);
        let story = format!("ACCEPTANCE_SEED={}, round {round}: from {layout:?} to {next:?}", rng.seed());
        let mut user = User {
            terraform: &terraform,
            state: layout,
            layout: next,
            moved: BTreeMap::new(),
            removed: String::new(),
            imported: BTreeSet::new(),
        };
        refusals += user.converge(round).context(story.clone())?;
        deletes.expect(&[]).and_then(|()| terraform.assert_empty_plan()).context(story)?;
        layout = user.layout;
    }
    eprintln!("{rounds} regroupings, {refusals} refusals, and no delete");
    ensure!(key_records(&lab, "/app/")?.len() == KEYS.len());
    apply(&terraform, "")?.expect_success()?;
    ensure!(key_records(&lab, "/app/")?.is_empty(), "a key has lost its owner");
    Ok(())
}
