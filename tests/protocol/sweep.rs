//! The values that modules produce every day: null, unknown, `""`, and a text with a last newline.
//!
//! The sweep walks each block's schema, and puts each of these values into each place of a valid configuration. The
//! provider is never configured, so it opens no connection and looks up no name. An apply therefore ends where it would
//! connect, which is after it has decoded its plan. It also leaves SSH's settings unmerged, so `empty_values_and_paths`
//! covers their refusals.

mod calls;
mod samples;
mod terraform_rules;
mod variations;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use terraform_provider_etcd::plugin::proto::tfplugin6 as pb;
use terraform_provider_etcd::plugin::value::Value;

use crate::durations::{Block, BlockKind, blocks};
use calls::{Plan, Prior};
use variations::{Odd, Variation};

#[derive(Default)]
struct Findings {
    faults: BTreeSet<String>,
    /// The blocks for which each sentence holds.
    decisions: BTreeMap<String, BTreeSet<&'static str>>,
}

/// What the errors say at which an apply ends because the provider is not configured.
const SIGNS_OF_NO_PROVIDER_CONFIGURATION: [&str; 4] = [
    "configuration is not known yet",
    "topped on request",
    "the private key of the CA for",
    "None of the cluster's members responds",
];

/// One valid configuration, with the state that it starts from.
struct Start<'a> {
    block: &'a Block,
    config: &'a Value,
    prior: &'a Prior,
}

impl Start<'_> {
    /// Returns whether the plan accepts the variation without a replacement, or else what is wrong with the answer.
    async fn judge(&self, variation: &Variation) -> Result<bool, String> {
        let config = variation.applied_to(self.config);
        let plan = match calls::plan(self.block, self.prior, &config).await {
            Ok(plan) => plan,
            Err(errors) => {
                return match errors.iter().find(|error| !names_attribute(error)) {
                    Some(error) => Err(format!("an error names no attribute: {}", describe(error))),
                    None => Ok(false),
                };
            }
        };
        self.check_is_valid(&config, &plan)?;
        if variation.odd != Odd::Unknown {
            let errors = calls::apply(self.block, self.prior, &config, &plan).await;
            let mut errors = errors.iter().filter(|error| !is_for_lack_of_configuration(error));
            // Only a resource has an apply that may follow other changes.
            return match errors.next() {
                Some(error) if self.block.kind != BlockKind::Resource && names_attribute(error) => Ok(false),
                Some(error) => Err(format!("only the apply fails: {}", describe(error))),
                None => Ok(true),
            };
        }
        // A recovery discards data, so it has to fail unless the plan has shown it.
        if !variation.name.starts_with("recovery") {
            for outcome in variation.outcomes_in(self.config) {
                self.check_is_consistent(&outcome, &plan).await?;
            }
        }
        Ok(!plan.replaces)
    }

    fn check_is_valid(&self, config: &Value, plan: &Plan) -> Result<(), String> {
        if self.block.kind != BlockKind::Resource {
            return Ok(());
        }
        let attributes = &self.block.schema.attributes;
        let path = terraform_rules::invalid_planned_value(attributes, &self.prior.state, config, &plan.state);
        path.map_or(Ok(()), |path| Err(format!("invalid plan at {path}")))
    }

    /// Repeats the plan as the apply does, once the unknown value is known.
    async fn check_is_consistent(&self, config: &Value, first_plan: &Plan) -> Result<(), String> {
        // Terraform plans a replacement again as a create, which the sweep covers too.
        if self.block.kind != BlockKind::Resource || first_plan.replaces {
            return Ok(());
        }
        // The value that the sweep has made up may be invalid.
        let Ok(final_plan) = calls::plan(self.block, self.prior, config).await else {
            return Ok(());
        };
        let path = terraform_rules::inconsistent_value(&first_plan.state, &final_plan.state);
        path.map_or(Ok(()), |path| Err(format!("inconsistent final plan at {path}")))
    }
}

fn is_from_serde(error: &pb::Diagnostic) -> bool {
    error.detail.contains("does not have the expected form")
}

fn names_attribute(error: &pb::Diagnostic) -> bool {
    error.attribute.is_some() && !is_from_serde(error)
}

fn is_for_lack_of_configuration(error: &pb::Diagnostic) -> bool {
    !is_from_serde(error) && SIGNS_OF_NO_PROVIDER_CONFIGURATION.iter().any(|sign| error.detail.contains(sign))
}

fn describe(error: &pb::Diagnostic) -> String {
    format!("{}: {:.160}", error.summary, error.detail.replace('\n', " "))
}

/// The snapshot's sentence for an outcome that is a decision, and not what a user expects anyway.
fn decision(variation: &Variation, is_accepted: bool) -> Option<String> {
    let outcome = match (variation.odd, is_accepted) {
        (Odd::Empty, true) => "accepts \"\"",
        (Odd::LastNewline, true) => "accepts a last newline",
        (Odd::Unknown, false) => "can't be unknown in an update",
        (Odd::Null, true) if variation.is_required_or_element => "accepts null",
        _ => return None,
    };
    Some(format!("{} {outcome}", variation.name))
}

async fn sweep(block: &Block, sweeps_cluster: bool) -> Findings {
    let mut findings = Findings::default();
    let configs = samples::configurations(block);
    let no_prior = Prior::default();
    for (config, variations) in configs.iter().zip(variations::of_samples(&block.schema.attributes, &configs)) {
        let prior = match samples::state_after_create(block, config).await {
            Some(prior) => Some(prior),
            None => samples::state_after_create(block, &configs[0]).await,
        };
        let mut starts = Vec::new();
        let mut refusals = Vec::new();
        for (operation, prior) in [("create", Some(&no_prior)), ("update", prior.as_ref())] {
            let Some(prior) = prior else { continue };
            match calls::plan(block, prior, config).await {
                Ok(_) => starts.push((operation, Start { block, config, prior })),
                Err(errors) => refusals.extend(errors),
            }
        }
        assert!(!starts.is_empty(), "a sample of {} is not valid: {refusals:?}", block.name);

        for variation in variations.iter().filter(|one| sweeps_cluster || !one.name.starts_with("cluster.")) {
            for (operation, start) in &starts {
                let judged = tokio::time::timeout(Duration::from_secs(86_400), start.judge(variation)).await;
                match judged.unwrap_or_else(|_| Err("no answer".to_owned())) {
                    Ok(is_accepted) => {
                        if let Some(decision) = decision(variation, is_accepted) {
                            findings.decisions.entry(decision).or_default().insert(block.name);
                        }
                    }
                    Err(fault) => {
                        let case = format!("{} {operation}, {} = {:?}", block.name, variation.name, variation.odd);
                        findings.faults.insert(format!("{case}: {fault}"));
                    }
                }
            }
        }
    }
    findings
}

#[test]
fn an_ordinary_value_works_or_the_plan_refuses_it_by_name() {
    let mut swept_clusters = BTreeSet::new();
    let start_sweep = |block: Block| {
        // Blocks of one kind with the same `cluster` argument share the code that reads it.
        let cluster = block.schema.attributes.iter().find(|attribute| attribute.name == "cluster");
        let sweeps_cluster = swept_clusters.insert(format!("{:?} {cluster:?}", block.kind));
        // The clock is paused, so that a block which waits for a server gives up at once.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        let thread = std::thread::Builder::new().stack_size(8 << 20);
        thread.spawn(move || runtime.block_on(sweep(&block, sweeps_cluster))).unwrap()
    };
    let sweeps: Vec<_> = blocks().into_iter().map(start_sweep).collect();
    let mut all = Findings::default();
    for sweep in sweeps {
        let findings = sweep.join().unwrap();
        all.faults.extend(findings.faults);
        for (decision, blocks) in findings.decisions {
            all.decisions.entry(decision).or_default().extend(blocks);
        }
    }
    let lines =
        all.decisions.into_iter().map(|(text, blocks)| format!("{text}: {}", Vec::from_iter(blocks).join(", ")));
    let decisions = Vec::from_iter(lines).join("\n");
    assert!(all.faults.is_empty(), "{} faults:\n{}", all.faults.len(), Vec::from_iter(all.faults).join("\n"));
    insta::assert_snapshot!(decisions);
}
