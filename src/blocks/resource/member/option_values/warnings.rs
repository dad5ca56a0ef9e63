//! The refusals and the warning about values in `config`.

use crate::config::schema::member::MEMBER;
use crate::etcd::config::harmful_values::{Harm, Mistake};
use crate::plugin::diagnostics::{Diagnostic, Severity};

/// `docs/guides/codes.md` lists the codes.
#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
#[expect(clippy::enum_variant_names, reason = "the names are the codes")]
pub(crate) enum OptionFinding<'a> {
    OptionBlocksRevert { key: &'a str, value: &'a str, harm: Harm },
    OptionBlocksStep { key: &'a str, value: &'a str, harm: Harm },
    OptionMistaken { mistake: &'static Mistake, values: Vec<&'a str>, severity: Severity },
}

fn describe_harm(key: &str, value: &str, refuses: &str, Harm { etcd_default, .. }: Harm) -> String {
    let zero = if value == "0" { " Zero does not mean \"no limit\"." } else { "" };
    format!(
        "With `{key}` = {value}, etcd {refuses} the request for the cluster lock, which every change needs.{zero} Raise the value, or remove the \
         option to get etcd's default, {etcd_default}."
    )
}

impl From<OptionFinding<'_>> for Diagnostic {
    fn from(finding: OptionFinding<'_>) -> Self {
        let code: &'static str = (&finding).into();
        let diagnostic = match finding {
            OptionFinding::OptionBlocksRevert { key, value, harm } => {
                let detail = format!("{} This step changed nothing.", describe_harm(key, value, "refuses", harm));
                Diagnostic::error("No apply could take this option back", detail).with_default_code(Some(code))
            }
            OptionFinding::OptionBlocksStep { key, value, harm } => {
                let detail = describe_harm(key, value, "may refuse", harm);
                Diagnostic::warning(code, "An option blocks later changes", detail)
            }
            OptionFinding::OptionMistaken { mistake: Mistake { options, effect, edit, .. }, values, severity } => {
                let settings = options.iter().zip(values).map(|(option, value)| match value {
                    "" => format!("no `{option}`"),
                    value => format!("`{option}` = {value:?}"),
                });
                let detail = format!("With {}, {effect}. {edit}.", Vec::from_iter(settings).join(" and "));
                let summary = format!("`{}` does not do what it seems to", options[0]);
                Diagnostic { severity, ..Diagnostic::warning(code, summary, detail) }
            }
        };
        diagnostic.at(MEMBER.config())
    }
}
