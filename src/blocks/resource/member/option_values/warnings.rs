//! The warnings and the refusal about values in `config`.

use crate::config::schema::member::MEMBER;
use crate::etcd::config::harmful_values::{BlockedStep, Harm};
use crate::plugin::diagnostics::Diagnostic;

/// `docs/guides/codes.md` lists the codes.
#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum OptionFinding<'a> {
    OptionBlocksRevert { key: &'a str, value: &'a str, harm: Harm },
    OptionBlocksStep { key: &'a str, value: &'a str, harm: Harm },
    CompactionWithoutRetention,
    CompactionRevisionsWithUnit { retention: &'a str, revisions: u64 },
    FeatureGateIgnored { gates: Vec<&'a str> },
}

fn describe_harm(key: &str, value: &str, Harm { blocked_step, etcd_default }: Harm) -> String {
    let effect = match blocked_step {
        BlockedStep::Lock => "etcd refuses the request for the cluster lock, which every change needs",
        BlockedStep::LockWithLongNames => "etcd may refuse the request for the cluster lock, which every change needs",
        BlockedStep::Join => "no member can join, so you can neither add nor replace one",
    };
    let zero = if value == "0" { " Zero does not mean \"no limit\"." } else { "" };
    format!(
        "With `{key}` = {value}, {effect}.{zero} Raise the value, or remove the option to get etcd's default, {etcd_default}."
    )
}

impl From<OptionFinding<'_>> for Diagnostic {
    fn from(finding: OptionFinding<'_>) -> Self {
        let code: &'static str = (&finding).into();
        let diagnostic = match finding {
            OptionFinding::OptionBlocksRevert { key, value, harm } => {
                let detail = format!("{} This step changed nothing.", describe_harm(key, value, harm));
                Diagnostic::error("No apply could take this option back", detail).with_default_code(Some(code))
            }
            OptionFinding::OptionBlocksStep { key, value, harm } => {
                Diagnostic::warning(code, "An option blocks later changes", describe_harm(key, value, harm))
            }
            OptionFinding::CompactionWithoutRetention => {
                let detail = "An `auto-compaction-…` option in `config` replaces the default retention of 8 hours, and `config` has no \
                    retention. So the database grows until it is full. Add `\"auto-compaction-retention\" = \"8h\"`, or a number of revisions in the \
                    mode `revision`. If a client compacts, as Kubernetes does, set it to \"0\".";
                Diagnostic::warning(code, "These options end compaction", detail)
            }
            OptionFinding::CompactionRevisionsWithUnit { retention, revisions } => {
                let detail = format!(
                    "In the mode `revision`, etcd reads the retention {retention:?} as {revisions} revisions. So the database grows until it is \
                     full. Set `\"auto-compaction-mode\" = \"periodic\"`, or give `auto-compaction-retention` a number without a unit, such as \"10000\"."
                );
                Diagnostic::warning(code, "A retention with a unit ends compaction", detail)
            }
            OptionFinding::FeatureGateIgnored { gates } => {
                let entries: Vec<String> = gates.iter().map(|gate| format!("{gate}=true")).collect();
                let detail = format!(
                    "An entry of `feature-gates` without `=true` or `=false` has no effect. To enable it, write {:?}.",
                    entries.join(",")
                );
                Diagnostic::warning(code, "A feature gate is ignored", detail)
            }
        };
        diagnostic.at(MEMBER.config())
    }
}
