//! The command line of the Terraform that started this process. The protocol does not reveal whether a plan is part of
//! a destroy.
//!
//! The apply of a saved plan has none of the options that the plan was made with. So a block must plan the same values
//! with and without them.

use std::sync::LazyLock;

use crate::host::platform;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TerraformCommand {
    pub is_destroy: bool,
    pub has_minimal_refresh_option: bool,
    pub has_refresh_false_option: bool,
    pub has_one_plan_per_process: bool,
    has_replace_option_for_k3s_server: bool,
    has_replace_option_for_cluster: bool,
    has_replace_option_for_client_certificate: bool,
    has_target_option: bool,
    is_unsaved_plan: bool,
}

/// The command line of the parent Terraform process. `None` if the operating system does not reveal it.
static PARENT_TERRAFORM_COMMAND: LazyLock<Option<TerraformCommand>> =
    LazyLock::new(|| Some(TerraformCommand::parse(&platform::parent_arguments()?, |name| std::env::var(name).ok())));

impl TerraformCommand {
    /// Parses Terraform's arguments. `variable` reads environment variables, since Terraform takes further options from
    /// `TF_CLI_ARGS`.
    pub(super) fn parse(arguments: &[String], variable: impl Fn(&str) -> Option<String>) -> Self {
        let given = || arguments.iter().skip(1).map(String::as_str);
        let name = given().find(|argument| matches!(*argument, "plan" | "apply" | "destroy" | "test"));
        let command_options = name.and_then(|name| variable(&format!("TF_CLI_ARGS_{name}")));
        // Terraform inserts each variable right after the command's name, and the command's own variable last.
        let added = [command_options, variable("TF_CLI_ARGS")];
        let added: Vec<String> = added.iter().flatten().flat_map(|text| shlex::Shlex::new(text)).collect();
        let all_arguments: Vec<&str> = added.iter().map(String::as_str).chain(given()).collect();
        let options: Vec<&str> = all_arguments
            .iter()
            .filter_map(|argument| argument.strip_prefix("--").or_else(|| argument.strip_prefix('-')))
            .collect();
        // As in Go's `flag`, the last one counts.
        let switch = |desired: &str| {
            options.iter().rev().find_map(|option| {
                let (name, value) = option.split_once('=').unwrap_or((option, "true"));
                (name == desired).then_some(matches!(value, "1" | "t" | "T" | "true" | "True" | "TRUE"))
            })
        };
        let replaces =
            |block: &str| switch("replace").is_some() && all_arguments.iter().any(|argument| argument.contains(block));
        let is_destroy = name == Some("destroy") || switch("destroy") == Some(true);
        Self {
            is_destroy,
            has_minimal_refresh_option: switch("minimal-refresh") == Some(true),
            has_refresh_false_option: switch("refresh") == Some(false),
            has_one_plan_per_process: matches!(name, Some("plan" | "apply")) && !is_destroy,
            has_replace_option_for_k3s_server: replaces("etcd_k3s_server."),
            has_replace_option_for_cluster: replaces("etcd_cluster."),
            has_replace_option_for_client_certificate: replaces("etcd_client_certificate."),
            has_target_option: ["target", "target-file", "exclude", "exclude-file"]
                .into_iter()
                .any(|name| switch(name).is_some()),
            is_unsaved_plan: given().find(|argument| !argument.starts_with('-')) == Some("plan")
                && switch("out").is_none(),
        }
    }
}

pub(super) fn parent_command() -> Option<TerraformCommand> {
    *PARENT_TERRAFORM_COMMAND
}

/// Whether Terraform refreshes only the resources whose plan has a change, and then plans those again.
pub(crate) fn has_minimal_refresh_option() -> bool {
    PARENT_TERRAFORM_COMMAND.is_some_and(|command| command.has_minimal_refresh_option)
}

/// Whether Terraform's command is a destroy. Terraform first makes a normal plan, and a refusal there would stop the
/// destroy.
pub fn is_destroy() -> bool {
    PARENT_TERRAFORM_COMMAND.is_some_and(|command| command.is_destroy)
}

/// Whether Terraform's command line has `-replace` for any k3s server. A block does not know its address, so it can't
/// tell whether it is that one.
pub(crate) fn has_replace_option_for_k3s_server() -> bool {
    PARENT_TERRAFORM_COMMAND.is_some_and(|command| command.has_replace_option_for_k3s_server)
}

/// Whether Terraform's command line has `-replace` for any `etcd_cluster`.
pub(crate) fn has_replace_option_for_cluster() -> bool {
    PARENT_TERRAFORM_COMMAND.is_some_and(|command| command.has_replace_option_for_cluster)
}

/// Whether Terraform's command line has `-replace` for any `etcd_client_certificate`.
pub(crate) fn has_replace_option_for_client_certificate() -> bool {
    PARENT_TERRAFORM_COMMAND.is_some_and(|command| command.has_replace_option_for_client_certificate)
}

/// Whether Terraform's command destroys everything in its state.
pub(crate) fn is_whole_destroy() -> bool {
    PARENT_TERRAFORM_COMMAND.is_some_and(|command| command.is_destroy && !command.has_target_option)
}

/// Whether this process serves at most one plan. `terraform test` may keep one process for all its runs.
pub(crate) fn has_one_plan_per_process() -> bool {
    PARENT_TERRAFORM_COMMAND.is_some_and(|command| command.has_one_plan_per_process)
}

/// Whether Terraform's command is known to be a plan that nobody can apply.
pub(crate) fn is_unsaved_plan() -> bool {
    PARENT_TERRAFORM_COMMAND.is_some_and(|command| command.is_unsaved_plan)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str, variable: (&str, &str)) -> TerraformCommand {
        let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
        TerraformCommand::parse(&arguments, |name| (name == variable.0).then(|| variable.1.to_owned()))
    }

    #[test]
    fn only_the_destroy_command_and_option_count_as_destroy() {
        for (line, destroys) in [
            ("terraform destroy", true),
            ("tofu -chdir=live apply --destroy", true),
            ("terraform plan -destroy=true -out saved", true),
            ("terraform plan -destroy -destroy=false", false),
            ("terraform plan -out destroy", false),
            ("terraform apply destroy", false),
        ] {
            let command = parse(line, ("", ""));
            assert_eq!((command.is_destroy, command.has_one_plan_per_process), (destroys, !destroys), "{line}");
        }
        assert!(!parse("terraform test", ("", "")).has_one_plan_per_process);
    }

    #[test]
    fn only_a_plan_without_out_is_unsaved() {
        for line in ["terraform plan", "tofu -chdir=live plan -destroy -lock=false"] {
            assert!(parse(line, ("", "")).is_unsaved_plan, "{line}");
        }
        for line in
            ["plan -out x", "plan --out=x", "apply plan", "destroy", "test", "import etcd_key.a plan", "refresh"]
        {
            assert!(!parse(&format!("terraform {line}"), ("", "")).is_unsaved_plan, "{line}");
        }
        assert!(!parse("terraform plan", ("TF_CLI_ARGS_plan", "-out=x")).is_unsaved_plan);
    }

    #[test]
    fn tf_cli_args_of_a_command_apply_only_to_that_command() {
        assert!(parse("terraform plan", ("TF_CLI_ARGS_plan", "-no-color -destroy")).is_destroy);
        assert!(!parse("terraform apply", ("TF_CLI_ARGS_plan", "-destroy")).is_destroy);
        assert!(parse("terraform destroy", ("TF_CLI_ARGS", "-refresh=false")).has_refresh_false_option);
        assert!(!parse("terraform plan -refresh", ("TF_CLI_ARGS", "-refresh=false")).has_refresh_false_option);
    }

    #[test]
    fn tf_cli_args_are_split_as_by_a_shell() {
        assert!(parse("terraform plan", ("TF_CLI_ARGS", "'-destroy'")).is_destroy);
        assert!(!parse("terraform plan", ("TF_CLI_ARGS", "-var 'note=no -destroy here'")).is_destroy);
        assert!(!parse("terraform plan", ("TF_CLI_ARGS", r#"-refresh="true""#)).has_refresh_false_option);
    }

    #[test]
    fn tf_cli_args_win_over_those_of_the_command() {
        let variable = |name: &str| Some(format!("-refresh={}", name == "TF_CLI_ARGS_plan"));
        assert!(TerraformCommand::parse(&["terraform".into(), "plan".into()], variable).has_refresh_false_option);
    }
}
