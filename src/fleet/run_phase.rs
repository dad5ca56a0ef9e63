//! Is this call part of a plan, an apply or a destroy? The protocol does not say, since Terraform plans each change
//! again during the apply.
//!
//! No single answer serves all callers. A first plan and the apply of a saved plan show the same evidence, and the
//! cheaper mistake differs from caller to caller. So each has its own question, which says how it errs.

use std::sync::atomic::{AtomicBool, Ordering};

use super::run_notes::{self, RunNoteSubject};
use super::terraform_command::{self, TerraformCommand};
use crate::core::reconcile::cluster_session::ClusterSession;

static HAS_CREATED_ENTITY: AtomicBool = AtomicBool::new(false);

/// Records that this process creates a key, a prefix, a user or a role.
pub(crate) fn record_create() {
    HAS_CREATED_ENTITY.store(true, Ordering::Relaxed);
}

/// What this process knows about its place in Terraform's run.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RunPhase {
    command: Option<TerraformCommand>,
    this_process_has_refreshed: bool,
    /// It is false if the run has no notes.
    no_process_has_refreshed: bool,
    has_created_entity: bool,
    /// Only [`Self::of_cluster`] knows this.
    has_refreshed_members: bool,
    /// Only [`Self::of_subject`] knows this.
    is_noted_by_other_process: bool,
}

/// Whether the plan of a server that was not refreshed is part of an apply, and may wait for a machine that boots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnrefreshedPlan {
    /// The user has asked for no refresh, perhaps because a server is dead.
    RefreshSkipped,
    Unknown,
    InApply,
}

impl RunPhase {
    pub(crate) fn current() -> Self {
        Self {
            command: terraform_command::parent_command(),
            this_process_has_refreshed: run_notes::this_process_has_refreshed(),
            no_process_has_refreshed: run_notes::no_process_has_refreshed(),
            has_created_entity: HAS_CREATED_ENTITY.load(Ordering::Relaxed),
            ..Self::default()
        }
    }

    /// For questions about the members of a cluster.
    pub(crate) fn of_cluster(session: &ClusterSession) -> Self {
        Self { has_refreshed_members: session.shared_plan_info.has_refreshed_members(), ..Self::current() }
    }

    /// For questions about a subject that each of its plans notes.
    pub(crate) fn of_subject(subject: &RunNoteSubject) -> Self {
        Self { is_noted_by_other_process: run_notes::is_noted_by_other_process(subject), ..Self::current() }
    }

    /// The apply of a saved plan refreshes nothing either, but has no option that says so.
    fn may_skip_refresh(self) -> Option<bool> {
        self.command.map(|command| command.has_refresh_false_option || command.has_minimal_refresh_option)
    }

    fn is_destroy(self) -> bool {
        self.command.is_some_and(|command| command.is_destroy)
    }

    /// Whether this is the ordinary plan with which a destroy begins. It is never applied.
    pub(crate) fn precedes_destroy(self) -> bool {
        self.is_destroy() && self.this_process_has_refreshed
    }

    /// Whether the user reviews this plan of a member in an existing cluster. An apply that skips the refresh counts.
    pub(crate) fn shows_member_plan(self) -> bool {
        (self.has_refreshed_members || self.may_skip_refresh() == Some(true)) && !self.is_destroy()
    }

    /// Whether the apply plans keys again, with names that the plan may not have known. A first plan counts, but it
    /// gives up no key. The subject is [`RunNoteSubject::UnknownKeys`].
    pub(crate) fn may_reveal_key_names(self) -> bool {
        let applies_saved_plan = self.no_process_has_refreshed && self.may_skip_refresh() == Some(false);
        applies_saved_plan || (!self.this_process_has_refreshed && self.is_noted_by_other_process)
    }

    /// Whether a planned delete is that of a deposed object whose successor exists. An apply plans no other delete.
    pub(crate) fn deletes_after_create(self) -> bool {
        self.has_created_entity && self.command.is_some_and(|command| command.has_one_plan_per_process)
    }

    /// Whether this run has planned the subject already. The apply of a saved plan does not count.
    pub(crate) fn repeats_plan(self) -> bool {
        self.is_noted_by_other_process
    }

    /// Whether the plans of other aliases may be in progress. A plan with `-refresh=false` does not count.
    pub(crate) fn plans_beside_aliases(self) -> bool {
        self.this_process_has_refreshed
    }

    /// Whether a plan that deletes members without their refresh may keep the cluster. A destroy with `-refresh=false`
    /// counts.
    pub(crate) fn may_keep_unrefreshed_cluster(self) -> bool {
        let has_minimal_refresh = self.command.is_some_and(|command| command.has_minimal_refresh_option);
        self.no_process_has_refreshed || (has_minimal_refresh && !self.is_destroy())
    }

    pub(crate) fn unrefreshed_plan(self) -> UnrefreshedPlan {
        match self.may_skip_refresh() {
            Some(true) => UnrefreshedPlan::RefreshSkipped,
            None if self.no_process_has_refreshed => UnrefreshedPlan::Unknown,
            _ => UnrefreshedPlan::InApply,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The columns are the process, Terraform's command, the evidence, and the answers.
    const RUNS: &str = "\
        plan                 | plan                     | own-refresh           | shows aliases InApply
        first plan           | plan                     |                       | reveals keeps InApply
        saved plan's apply   | apply saved              |                       | reveals keeps InApply
        apply                | apply                    | other-refresh         | InApply
        apply, noted subject | apply                    | other-refresh noted   | reveals repeats InApply
        apply after a create | apply                    | other-refresh created | deposed InApply
        second alias' plan   | plan                     | own-refresh noted     | shows repeats aliases InApply
        plan or apply        | apply -refresh=false     |                       | shows keeps RefreshSkipped
        plan                 | plan -minimal-refresh    | own-refresh           | shows aliases keeps RefreshSkipped
        destroy's first plan | destroy                  | own-refresh           | precedes aliases InApply
        destroy              | destroy                  | other-refresh         | InApply
        destroy              | destroy -refresh=false   |                       | keeps RefreshSkipped
        destroy              | destroy -minimal-refresh | other-refresh         | RefreshSkipped
        later run of a test  | test                     | own-refresh created   | shows aliases InApply
        plan, hidden command |                          | own-refresh           | shows aliases InApply
        any, hidden command  |                          |                       | keeps Unknown";

    #[test]
    fn each_run_gets_its_answers() {
        for row in RUNS.lines() {
            let [_, line, evidence, expected] = row.split('|').map(str::trim).collect::<Vec<_>>()[..] else {
                panic!("{row}")
            };
            let arguments: Vec<String> = format!("terraform {line}").split(' ').map(str::to_owned).collect();
            let phase = RunPhase {
                command: (!line.is_empty()).then(|| TerraformCommand::parse(&arguments, |_| None)),
                this_process_has_refreshed: evidence.contains("own-refresh"),
                has_refreshed_members: evidence.contains("own-refresh"),
                no_process_has_refreshed: !evidence.contains("refresh"),
                has_created_entity: evidence.contains("created"),
                is_noted_by_other_process: evidence.contains("noted"),
            };
            let answers = [
                ("precedes ", phase.precedes_destroy()),
                ("shows ", phase.shows_member_plan()),
                ("reveals ", phase.may_reveal_key_names()),
                ("deposed ", phase.deletes_after_create()),
                ("repeats ", phase.repeats_plan()),
                ("aliases ", phase.plans_beside_aliases()),
                ("keeps ", phase.may_keep_unrefreshed_cluster()),
            ];
            let answers: String = answers.iter().filter(|(_, is_yes)| *is_yes).map(|(name, _)| *name).collect();
            assert_eq!(format!("{answers}{:?}", phase.unrefreshed_plan()), expected, "{row}");
        }
    }
}
