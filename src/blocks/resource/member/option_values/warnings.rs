//! The refusals and the warning about values in `config`.

use crate::config::schema::member::MEMBER;
use crate::etcd::config::harmful_values::{Harm, Mistake};
use crate::plugin::diagnostics::{Diagnostic, Severity};

fn describe_harm(key: &str, value: &str, refuses: &str, Harm { etcd_default, .. }: Harm) -> String {
    let zero = if value == "0" { " Zero does not mean \"no limit\"." } else { "" };
    format!(
        "With `{key}` = {value}, etcd {refuses} the request for the cluster lock, which every change needs.{zero} Raise the value, or remove the \
         option to get etcd's default, {etcd_default}."
    )
}

pub(crate) fn option_blocks_revert(key: &str, value: &str, harm: Harm) -> Diagnostic {
    let detail = format!("{} This step changed nothing.", describe_harm(key, value, "refuses", harm));
    Diagnostic::refusal("option-blocks-revert", "No apply could take this option back", detail).at(MEMBER.config())
}

pub(crate) fn option_blocks_step(key: &str, value: &str, harm: Harm) -> Diagnostic {
    let detail = describe_harm(key, value, "may refuse", harm);
    Diagnostic::warning("option-blocks-step", "An option blocks later changes", detail).at(MEMBER.config())
}

pub(crate) fn option_mistaken(
    Mistake { options, effect, edit, .. }: &'static Mistake,
    values: Vec<&str>,
    severity: Severity,
) -> Diagnostic {
    let settings = options.iter().zip(values).map(|(option, value)| match value {
        "" => format!("no `{option}`"),
        value => format!("`{option}` = {value:?}"),
    });
    let detail = format!("With {}, {effect}. {edit}.", Vec::from_iter(settings).join(" and "));
    let summary = format!("`{}` does not do what it seems to", options[0]);
    Diagnostic { severity, ..Diagnostic::warning("option-mistaken", summary, detail) }.at(MEMBER.config())
}
