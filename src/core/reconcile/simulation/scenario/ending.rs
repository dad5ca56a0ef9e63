//! How a story ends: all faults go, the user applies until nothing changes any more, and takes the whole cluster down.

use super::{End, SERVERS, Stage, boot, wipe};
use crate::core::membership::k3s::{K3sChangeRefusal, K3sRefusal};
use crate::core::membership::remedy::Remedy;
use crate::core::membership::{bootstrap, leaving, member, quorum};
use crate::core::reconcile::simulation::call::Why;
use crate::core::reconcile::simulation::etcd::Violation;
use crate::core::reconcile::simulation::history::voters;
use crate::core::reconcile::simulation::machine::{Process as Runs, Server, Servers};
use crate::core::reconcile::simulation::terraform::{PlanRefused, Replace};

impl Stage {
    /// All faults are gone. The user follows the remedies to a healthy cluster, and then asks for the desired one again.
    pub(super) async fn heal_and_converge(&mut self) -> Result<End, Violation> {
        self.end_faults();
        self.wait()?;
        if !self.has_way_out() {
            // The applies may complete a bootstrap.
            let end = self.converge().await?;
            if end == End::Converged || !self.has_way_out() {
                return Ok(end);
            }
        }
        let desired = self.config.clone();
        let Some(refused) = self.follow_remedies().await? else {
            return Ok(End::Converged);
        };
        // All members in the place of others at once take two applies, as the refusal says.
        if !desired.members.is_disjoint(&self.simulation().listed()) {
            self.config = desired;
            match self.converge().await? {
                End::Converged => {}
                end if needs_two_steps(&end) || self.has_to_drop_servers(&end) => drop(self.follow_remedies().await?),
                end => {
                    return Err(format!(
                        "the cluster is healthy, and is not brought to the desired state: {end:?}"
                    ));
                }
            }
        }
        Ok(End::ConvergedAfter(Box::new(refused)))
    }

    /// Whether the remedies have to lead out.
    fn has_way_out(&self) -> bool {
        let (can_live, world) = (self.can_live(), self.simulation());
        let survives = |server: Server| {
            world.machines[server].whole_log().is_some_and(|log| {
                let of = &world.histories[log.history];
                let is_member = of.list().get(&log.id).is_some_and(|own| own.server == server);
                of.led && !of.over && is_member && log.length > 0
            })
        };
        can_live || (!world.k3s && self.state.servers().into_iter().any(survives))
    }

    pub(super) fn judge_recovery(&self) -> Result<(), Violation> {
        match self.can_live() {
            true => Err("a quorum has its data, and the advice is to recover or restore".to_owned()),
            false => Ok(()),
        }
    }

    fn has_to_drop_servers(&self, end: &End) -> bool {
        let waits = |(_, why): &(_, Why)| *why == Why::Member(member::MemberRefusal::DowngradeNotReady);
        self.config.servers != self.config.members && matches!(end, End::Refused(all) if all.iter().any(waits))
    }

    fn has_only_learners(&self) -> bool {
        let world = self.simulation();
        let mut logs = world.machines.iter().filter_map(|machine| machine.whole_log());
        logs.all(|log| voters(world.histories[log.history].list()).all(|(id, _)| id != log.id))
    }

    fn has_outdated_list(&self) -> bool {
        let world = self.simulation();
        let mut logs = world.machines.iter().filter_map(|machine| machine.running_log());
        logs.any(|log| world.histories[log.history].list_at(log.length) != world.histories[log.history].list())
    }

    /// No server has data, and each waits for another. Which of them runs out of time differs between applies.
    fn awaits_lost_initial_member(&self, end: &End) -> bool {
        let waits = |(_, why): &(_, Why)| {
            matches!(
                why,
                Why::Late | Why::Member(member::MemberRefusal::K3s(K3sChangeRefusal::BootstrapInProgress(_)))
            )
        };
        let world = self.simulation();
        world.k3s
            && world.histories.iter().any(|of| of.led)
            && world.machines.iter().all(|machine| machine.log.is_none())
            && matches!(end, End::Refused(all) if !all.is_empty() && all.iter().all(waits))
    }

    fn has_server_of_another_cluster(&self) -> bool {
        let mut tokens = self
            .state
            .servers()
            .into_iter()
            .filter_map(|at| self.simulation().machines[at].token);
        tokens.any(|token| Some(token) != self.state.token())
    }

    fn has_damaged_member_with_old_state(&self) -> bool {
        let world = self.simulation();
        let listed = world.listed();
        listed.iter().any(|at| {
            let is_damaged = world.machines[*at].log.is_some() && world.machines[*at].whole_log().is_none();
            is_damaged
                && self.state.members().contains(at)
                && listed.iter().all(|other| other == at || !self.state.knows(*at, *other))
        })
    }

    fn swaps_all_running_members(&self, last: &End) -> bool {
        let world = self.simulation();
        matches!(last, End::PlanRefused(PlanRefused::TwoApplies { .. }))
            && !self.config.servers.iter().any(|at| world.machines[*at].runs())
    }

    /// The name of a known circle, or a description of any other.
    pub(super) fn describe_dead_end(&self, last: &End) -> Violation {
        let remedy = self.state.way_to_quorum(&self.simulation());
        let name = match &remedy {
            Some(Remedy::RepairPeerConnections) if !self.copies().is_empty() => "copy without a leader",
            Some(Remedy::RepairPeerConnections) if !self.can_live() && self.has_outdated_list() => {
                "outdated member list"
            }
            Some(Remedy::RestoreFromSnapshot | Remedy::RestoreFromDatabaseFile { .. }) if self.has_only_learners() => {
                "only a learner is whole"
            }
            Some(Remedy::BringServersBack { .. }) => "voter without a server",
            None if self.state.members().is_empty() && !self.simulation().listed().is_subset(&self.state.servers()) => {
                "unknown voter without a warning"
            }
            None if self.simulation().k3s && self.has_server_of_another_cluster() => "server of another k3s cluster",
            None if self.has_damaged_member_with_old_state() => "damaged member with an old state",
            None if self.swaps_all_running_members(last) => "swap of all running members",
            _ => return format!("the remedies lead in a circle: {remedy:?}, {last:?}"),
        };
        name.to_owned()
    }

    pub(super) fn end_faults(&self) {
        let mut world = self.simulation();
        for server in 0..SERVERS {
            let machine = &mut world.machines[server];
            (machine.cut, machine.full, machine.port_taken) = (false, false, false);
            world.machines[server].place = 0;
            boot(&mut world, server);
        }
        world.faults += 1;
    }

    /// The user applies the same until nothing changes any more, and does what each plan says of copied data.
    pub(super) async fn converge(&mut self) -> Result<End, Violation> {
        loop {
            let end = self.apply_until_settled().await?;
            if end == End::Converged
                || !(self.mend_copies(&self.config.members.clone()).await? || self.mend_others_first().await?)
            {
                return Ok(end);
            }
        }
    }

    /// The servers with another one's data, and those.
    fn copies(&self) -> Vec<(Server, Server)> {
        let world = self.simulation();
        let original = |copy: Server| {
            let log = world.machines[copy].log.filter(|_| world.is_copy(copy))?;
            Some((copy, world.histories[log.history].list().get(&log.id)?.server))
        };
        (0..SERVERS).filter_map(original).collect()
    }

    /// `Damage::advice` in the messages about these servers. Returns whether that helped.
    pub(super) async fn mend_copies(&mut self, named: &Servers) -> Result<bool, Violation> {
        let copies = self.copies();
        for (copy, original) in &copies {
            if !(named.contains(copy) || named.contains(original) && self.goes_on_elsewhere(*copy, *original)) {
                continue;
            }
            if self.goes_on_elsewhere(*copy, *original) {
                let starts = {
                    let mut world = self.simulation();
                    world.note("copy moved back");
                    world.machines[*copy].end(Runs::Stopped);
                    world.machines[*original].log = world.machines[*copy].log.take();
                    world.start(*original)?;
                    world.machines[*original].runs()
                };
                if !starts {
                    self.replace(*original, "copy too old for its member").await?;
                }
            } else if !self.state.knows(*copy, *original) {
                let mut world = self.simulation();
                world.note("copy moved away");
                wipe(&mut world, *copy);
            } else {
                self.replace(*copy, "copy replaced").await?;
            }
            self.wait()?;
        }
        Ok(self.copies() != copies)
    }

    /// `-replace`, if the plan allows it.
    pub(super) async fn replace(&mut self, server: Server, note: &'static str) -> Result<(), Violation> {
        let replace = Replace {
            members: Servers::from([server]),
            ..Replace::default()
        };
        if let Ok(run) = self.plan(&replace, 10, false) {
            self.simulation().note(note);
            self.state = self.run(run).await?.state;
        }
        Ok(())
    }

    /// An object whose successor was not created any more is deleted first, and that may need members that are down. They are mended alone
    /// (`-target`). Returns whether that helped.
    pub(super) async fn mend_others_first(&mut self) -> Result<bool, Violation> {
        if !self.state.has_deposed() {
            return Ok(false);
        }
        let healthy = |stage: &Self| {
            let world = stage.simulation();
            let machines = world.machines.iter();
            machines
                .filter(|machine| machine.runs() && machine.knows_leader)
                .count()
        };
        let before = healthy(self);
        if let Ok(mut run) = self.plan(&Replace::default(), 10, false) {
            run.leave_deposed();
            self.state = self.run(run).await?.state;
        }
        self.wait()?;
        self.rounds += 1;
        Ok(healthy(self) > before)
    }

    /// Whether the copy runs in place of its original.
    fn goes_on_elsewhere(&self, copy: Server, original: Server) -> bool {
        let world = self.simulation();
        let (copy, original) = (&world.machines[copy], &world.machines[original]);
        copy.runs() && !original.runs() && original.log.is_some()
    }

    /// One plan, and its apply if it has changes. An apply that succeeds ends as refused for no reason.
    pub(super) async fn apply_once(&mut self) -> Result<End, Violation> {
        self.wait()?;
        let can_live = self.can_live();
        let run = match self.plan(&Replace::default(), 10, false) {
            Ok(run) if run.is_nothing() => {
                self.is_converged()?;
                if self.can_live() && !run.state.is_bootstrapped() {
                    return Err("a refresh of a living cluster does not remember its quorum".to_owned());
                }
                return Ok(End::Converged);
            }
            Ok(run) => run,
            Err(refused) => return Ok(End::PlanRefused(refused)),
        };
        let run = self.run(run).await?;
        self.state = run.state;
        if can_live && !self.can_live() {
            return Err(format!("the cluster lived, and an apply ended it: {:?}", run.failed));
        }
        let mut failed = run.failed;
        failed.sort_by_key(|(server, _)| *server);
        Ok(End::Refused(failed))
    }

    async fn apply_until_settled(&mut self) -> Result<End, Violation> {
        let mut before = None;
        loop {
            let end = self.apply_once().await?;
            if !matches!(end, End::Refused(_)) {
                return Ok(end);
            }
            if end != End::Refused(Vec::new()) && before.as_ref() == Some(&end) {
                return Ok(end);
            }
            self.rounds += 1;
            if self.rounds > 60 {
                return Err(match self.awaits_lost_initial_member(&end) {
                    true => "k3s without its founder".to_owned(),
                    false => format!("applies change something again and again: {end:?}"),
                });
            }
            before = Some(end);
        }
    }

    /// The configured members exist, vote, and run the configured files.
    fn is_converged(&self) -> Result<(), Violation> {
        let world = self.simulation();
        let of = world.histories.iter().find(|of| of.led && !of.over);
        let Some(of) = of else {
            // A founding waits for members that the configuration does not have yet.
            let founders = world.histories.iter().map(|of| of.initial_members.len()).max();
            if founders.is_some_and(|founders| self.config.members.len() < quorum(founders)) {
                return Ok(());
            }
            return Err("nothing is to be done, and there is no cluster".to_owned());
        };
        // There may be others: members whose create failed when they ran already, on servers that are to have none.
        let vote: Servers = voters(of.list()).map(|(_, one)| one.server).collect();
        if !self.config.members.is_subset(&vote) {
            return Err(format!("nothing is to be done, and the members are {:?}", of.list()));
        }
        let runs =
            |server: &Server| world.machines[*server].process == Runs::Running(self.config.settings_for(*server));
        if let Some(other) = self.config.members.iter().find(|server| !runs(server)) {
            return Err(format!(
                "nothing is to be done, and s{other} is {:?}",
                world.machines[*other].process
            ));
        }
        Ok(())
    }

    fn once_in(&self, times: usize) -> bool {
        self.simulation().chance.once_in(times)
    }

    fn any_parallelism(&self) -> usize {
        1 + self.simulation().faults % 10
    }

    /// The whole cluster is destroyed, without questions.
    pub(super) async fn take_down(&mut self) -> Result<(), Violation> {
        self.simulation().teardown = true;
        let known = self.state.members();
        // It may be killed first, more than once.
        while self.once_in(3) {
            self.wait()?;
            let steps = self.simulation().chance.below(150);
            let Ok(run) = self.plan(&Replace::default(), self.any_parallelism(), true) else {
                return Err("a destroy was refused".to_owned());
            };
            self.state = self.run_and_kill(run, steps).await?;
        }
        let lived = self.has_running_quorum();
        for _ in 0..4 {
            self.wait()?;
            let Ok(run) = self.plan(&Replace::default(), self.any_parallelism(), true) else {
                return Err("a destroy was refused".to_owned());
            };
            let run = self.run(run).await?;
            self.state = run.state;
            if self.state.is_empty() {
                return Ok(());
            }
            // A founding that was cut off is brought to its end first. And without a quorum, processes that don't know what the others
            // are asked for can't tell that everybody leaves.
            let world = self.simulation();
            let founded = world.histories.iter().any(|of| of.led);
            let blind = !founded || (self.processes > 1 && !lived);
            let unfounded = |why: &Why| blind && *why == Why::Leaving(leaving::LeavingRefusal::NoQuorum);
            // And members that no state knows of are the user's: taken over by an apply, or taken away.
            let holds = |server: &Server| world.machines[*server].log.is_some();
            let mut holding = (0..SERVERS).filter(holds).chain(world.listed());
            let strangers = holding.any(|server| !known.contains(&server) || world.left.contains(&server));
            let mut failed = run.failed.iter();
            if strangers || failed.any(|(_, why)| needs_another_configuration(why) || unfounded(why)) {
                return Ok(());
            }
        }
        Err("the cluster can't be destroyed".to_owned())
    }
}

/// Whether the configuration can't be reached in one step, or at all.
fn needs_two_steps(end: &End) -> bool {
    match end {
        End::Converged | End::ConvergedAfter(_) => false,
        End::Refused(all) => all.iter().any(|(_, why)| needs_another_configuration(why)),
        End::PlanRefused(_) => true,
    }
}

fn needs_another_configuration(why: &Why) -> bool {
    match why {
        Why::Join(_) | Why::StillInUse | Why::HoldsData | Why::ServerRemovalRefused(_) => true,
        Why::Member(refusal) => matches!(
            refusal,
            member::MemberRefusal::VersionSkew { .. }
                | member::MemberRefusal::JoinVersionMismatch { .. }
                | member::MemberRefusal::OthersMustJoinFirst { .. }
                | member::MemberRefusal::DataVersionIncompatible { .. }
                | member::MemberRefusal::K3s(K3sChangeRefusal::UnresponsiveLearner)
        ),
        Why::Leaving(refusal) => matches!(refusal, leaving::LeavingRefusal::LastMember),
        Why::BootstrapRefused(refusals) => refusals.iter().any(|one| match one {
            // The server was down when a previous cluster was destroyed. That destroy gave the command that clears it.
            bootstrap::BootstrapRefusal::K3s(refusal) => matches!(refusal, K3sRefusal::OtherCluster { .. }),
            other => *other == bootstrap::BootstrapRefusal::PermitLost,
        }),
        _ => false,
    }
}
