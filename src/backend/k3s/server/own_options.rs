//! Observes options in a server's own k3s configuration files. [`crate::core::membership::k3s::own_options`] decides.

use super::config_files::{CONFIG_FILE, K3sServerModel, parse_options};
use crate::core::membership::k3s::K3sStartRefusal;
use crate::core::membership::k3s::cluster_wide_options::IMMUTABLE_OPTIONS;
use crate::core::membership::k3s::own_options::{FirstStart, OPTIONS_WITH_DEFAULTS, OwnOption};
use crate::host::{Script, ScriptOutput, ShellFragment};

/// The option that replaces flannel's configuration, and with it the port of WireGuard.
const FLANNEL_CONF_OPTION: &str = "flannel-conf";
const OBSERVE_SCRIPT: ShellFragment = ShellFragment::commands(include_str!("own_options.sh"), &[]);

fn observed_names() -> impl Iterator<Item = &'static str> {
    OPTIONS_WITH_DEFAULTS.into_iter().chain(IMMUTABLE_OPTIONS).chain([FLANNEL_CONF_OPTION])
}

pub(super) fn add_observe_steps(script: Script) -> Script {
    script.set("option_names", Vec::from_iter(observed_names()).join("|")).include(OBSERVE_SCRIPT)
}

/// Parses each line by itself, since k3s accepts an option twice in one file.
pub(super) fn parse(output: &ScriptOutput) -> Vec<OwnOption> {
    let lines = output.values("own-option").filter_map(|line| line.split_once(':'));
    let options = lines.flat_map(|(file, line)| {
        // A file in JSON has a comma there.
        let options = parse_options(line.trim().trim_end_matches(',')).into_iter();
        options.map(|(name, values)| OwnOption { file: file.to_owned(), name, value: as_k3s_reads(values.join(",")) })
    });
    // The line may have more options, and a value may be on the next one.
    options.filter(|own| observed_names().any(|name| name == own.name) && own.value != "null").collect()
}

/// k3s reads YAML 1.1, which has more words for a boolean.
fn as_k3s_reads(value: String) -> String {
    match value.to_ascii_lowercase().as_str() {
        "y" | "yes" | "on" => "true".to_owned(),
        "n" | "no" | "off" => "false".to_owned(),
        _ => value,
    }
}

pub(super) fn refusal_before_first_start(
    server: &K3sServerModel,
    configuration: &str,
    own_options: &[OwnOption],
    own_options_in_cluster: &[OwnOption],
) -> Option<K3sStartRefusal> {
    let own_options = &Vec::from_iter(own_options.iter().filter(|own| !is_in_config(server, &own.name)).cloned());
    let managed_options = &parse_options(configuration);
    FirstStart { own_options, managed_file: CONFIG_FILE, managed_options, own_options_in_cluster }.refusal()
}

pub(super) fn has_own_flannel_conf(server: &K3sServerModel, own_options: &[OwnOption]) -> bool {
    is_in_config(server, FLANNEL_CONF_OPTION) || own_options.iter().any(|own| own.name == FLANNEL_CONF_OPTION)
}

fn is_in_config(server: &K3sServerModel, option: &str) -> bool {
    server.config.iter().any(|config| config.contains_key(option))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_option_is_read_in_each_of_its_spellings() {
        for (line, values) in [
            ("flannel-backend: none # Cilium", &["none"][..]),
            ("  \"flannel-backend\": \"host-gw\",", &["host-gw"]),
            ("{ token: secret, 'flannel-backend': vxlan }", &["vxlan"]),
            ("secrets-encryption: yes", &["true"]),
            ("flannel-backend:", &[]),
            ("my-flannel-backend: none", &[]),
        ] {
            let options = parse(&ScriptOutput::from_reported_lines(&format!("own-option[]=/config.yaml:{line}\n")));
            assert_eq!(Vec::from_iter(options.iter().map(|own| own.value.as_str())), values, "{line}");
        }
    }
}
