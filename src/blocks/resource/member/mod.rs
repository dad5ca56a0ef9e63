//! `etcd_member`: the etcd that runs on one server.

pub(crate) mod adoption;
mod ciphers;
mod combined;
mod complaints;
mod diagnostics;
mod download;
mod drift;
mod etcd_3_4;
mod import;
mod join;
mod keys;
mod leave;
mod lifetime;
mod metrics;
pub mod model;
mod moved;
mod object;
mod own_data;
mod plan;
mod program;
mod quota;
mod refresh;
pub(crate) mod refusals;
mod restarts;
mod snapshots;
mod state;
mod versions;
pub(crate) mod warnings;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::backend::etcd::member::bring_up::BringUp;
use crate::backend::etcd::member::errors::BringUpError;
use crate::backend::etcd::member::{Decoded, thing};
use crate::blocks::ownership::objects::Creating;
use crate::blocks::ownership::ordering;
use crate::config::model::cluster;
use crate::config::model::keys::Keys;
use crate::config::model::private_state::{Note, PrivateState};
use crate::config::model::service_state::ServiceState;
use crate::config::schema::member::MEMBER;
use crate::config::schema::{download_password, timeouts};
use crate::etcd::release::Arch;
use crate::etcd::version::Version;
use crate::fleet::members::claim::Claim;
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{
    ApplyRequest, ApplyResponse, Context, ImportRequest, ImportResponse, PlanRequest, PlanResponse, ReadRequest,
    ReadResponse, Resource,
};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::{Attribute, Schema};
use crate::plugin::value::{Value, from_value};
use diagnostics::{explain, not_dialled, unverified};
use model::MemberModel;
use object::MEMBERS;
use refusals::MemberBlockRefusal;
use state::state_of;
use warnings::{Warning, of_remarks};

const CREATE: Duration = Duration::from_secs(300);
const DELETE: Duration = Duration::from_secs(120);
const READ: Duration = Duration::from_secs(20);
/// How long a refresh waits for an answer of etcd's.
const ANSWER: Duration = Duration::from_secs(3);

pub struct MemberResource {
    connections: Arc<Connections>,
}

impl MemberResource {
    /// The block, with the provider's connections to the servers.
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    async fn bring_up(&self, mut request: ApplyRequest, within: Duration) -> ApplyResponse {
        snapshots::refine(&request.config, &mut request.planned);
        plan::fill_data_dir(&mut request.planned);
        let deadline = Instant::now() + within;
        let prior = request.prior.clone();
        let claim = match Claim::new(prior.is_null(), &request.private) {
            Ok(claim) => claim,
            Err(diagnostic) => return ApplyResponse::refused(prior, request.private, diagnostic.into()),
        };
        // A failed update keeps the prior state and private state.
        let private = PrivateState::read(&request.private);
        let keep = |diagnostics| {
            ApplyResponse::refused(
                prior.clone(),
                claim.private_state_after_failure(&private).write(),
                diagnostics,
            )
        };
        let mut decoded = match decoded(&request.planned) {
            Ok(decoded) => decoded,
            Err(diagnostics) => return keep(diagnostics),
        };
        snapshots::add_secret(&mut decoded.member, &request.config);
        if let Some(binary) = &mut decoded.member.binary {
            download_password::add(&mut binary.url, request.config.get(MEMBER.binary()));
        }
        let session = self.connections.session(decoded.member.cluster.token());
        session.departures.announce_coming(&decoded.member.server);
        let keys = self.keys(&request.config, &decoded.member);
        // Changing a running, verified member does not affect its connections to peers.
        let verified = ServiceState::Running.is_in(&prior) && !private.has(Note::Unverified);
        // One that may have joined again is asked who it is now.
        let verify = !verified || request.planned.get(MEMBER.member_id()).is_unknown() || drift::is_copied(&prior);
        let had_quorum = private.has(Note::HadQuorum)
            && prior.get(MEMBER.cluster().token()) == request.planned.get(MEMBER.cluster().token());
        let private_after = |answered| claim.private_state().with_if(had_quorum || answered, Note::HadQuorum);
        let mut bring_up = BringUp {
            connections: &self.connections,
            member: &decoded.member,
            topology: &decoded.topology,
            layout: &decoded.layout,
            version: &decoded.version,
            keys: &keys,
            verify,
            existed: !prior.is_null(),
            previous: own_data::previous(&prior, &decoded.member),
            had_quorum,
            suspect: drift::is_copied(&prior),
            program: program::known(&prior, &request.planned),
            moved: moved::moved(&decoded.member, &decoded.topology, &prior),
            size: ordering::size(&prior, &request.planned),
            deadline,
            claim: &claim,
            etcd_client: OnceLock::new(),
            founding: Notify::new(),
            earlier_snapshot: OnceLock::new(),
        };
        let thing = thing(decoded.member.cluster.token(), &decoded.member.server);
        let creating = prior
            .is_null()
            .then(|| Creating::new(&self.connections, thing, claim.object()));
        let outcome = bring_up.run().await;
        if let (Some(creating), Ok(_) | Err(BringUpError::Stopped { runs: true })) = (creating, &outcome) {
            creating.keep();
        }
        let alarms = match (&outcome, bring_up.etcd_client()) {
            // A founder without a quorum has nothing to say yet.
            (Ok(up), Ok(etcd_client)) if up.answered || !verify => {
                Box::pin(self.alarms_after(&decoded, etcd_client, up.status.as_ref())).await
            }
            _ => Diagnostics::new(),
        };
        let earlier = { bring_up.earlier_snapshot.get() }
            .filter(|_| outcome.is_ok() && session.once.claim_message("earlier snapshots"))
            .map(|file| {
                Diagnostic::from(Warning::FoundedBesideSnapshots {
                    cluster: &decoded.member.cluster.name,
                    file,
                })
            });
        match outcome {
            Ok(up) => ApplyResponse {
                diagnostics: [
                    alarms,
                    earlier.into_iter().collect(),
                    unverified(&decoded.member.server, &up.verified.outside),
                    of_remarks(&decoded.member.server, &up.verified.remarks),
                    not_dialled(&decoded.member, &up.left),
                    own_data::unconfirmed(&decoded.member.server, up.accepted),
                    { up.arch.filter(|arch| *arch != Arch::Amd64) }
                        .and_then(|arch| plan::unknown_release(&prior, &request.planned, arch))
                        .map_or_else(Diagnostics::new, Diagnostics::from),
                ]
                .into_iter()
                .flatten()
                .collect(),
                state: state_of(&prior, request.planned, &up),
                private: private_after(up.answered).write(),
            },
            // A running member belongs in the state, and an error would make Terraform replace it.
            Err(error @ BringUpError::Stopped { runs: true }) => {
                let mut state = request.planned.unknown_as_null();
                state.set(
                    MEMBER.certificates_issued(),
                    prior.get(MEMBER.certificates_issued()).clone(),
                );
                let (server, error) = (&decoded.member.server, error.to_string());
                let warning = Diagnostic::from(Warning::MemberNotVerified { server, error });
                ApplyResponse {
                    state,
                    private: private_after(false).with(Note::Unverified).write(),
                    diagnostics: warning.into(),
                }
            }
            Err(error)
                if error.is_of_the_connection()
                    && !self.connections.stopped()
                    && plan::only_views_differ(&prior, &request.planned) =>
            {
                let session = self.connections.session(decoded.member.cluster.token());
                let first = session
                    .once
                    .claim_message(&cluster::not_written(&decoded.member.server));
                unreached(
                    &decoded.member,
                    &prior,
                    request.planned,
                    first.then_some(&error),
                    private_after(false),
                )
            }
            // A failed create returns no state on purpose: Terraform would mark the member as tainted and replace it,
            // data and all, where the next create can go on from what it finds.
            Err(error) => keep(explain(&decoded.member, &prior, &error).into()),
        }
    }

    /// Plans new certificates for those with another lifetime, if there are keys to issue them with.
    fn plan_lifetime(&self, prior: &Value, planned: &mut Value, config: &Value) -> Diagnostics {
        let mut said = Diagnostics::new();
        if lifetime::is_other(prior, planned)
            && let Ok(Decoded { member, .. }) = decoded(prior)
            && let Keys {
                peer: Some(_),
                client: Some(_),
            } = self.keys(config, &member)
        {
            planned.set(MEMBER.certificate_expiry(), Value::Unknown);
            planned.set(MEMBER.certificate_serials(), Value::Unknown);
            let is_first = |_: &Diagnostic| {
                self.connections
                    .session(member.cluster.token())
                    .once
                    .claim_message("lifetime")
            };
            said = lifetime::announcement(prior, planned)
                .filter(is_first)
                .into_iter()
                .collect();
        }
        let issued = match planned.get(MEMBER.certificate_serials()) {
            Value::Unknown => Value::Unknown,
            _ => prior.get(MEMBER.certificates_issued()).clone(),
        };
        planned.set(MEMBER.certificates_issued(), issued);
        said
    }
}

/// The member as it is to be once its server can be reached again. Until then, its view of the others is out of date.
fn unreached(
    member: &MemberModel,
    prior: &Value,
    mut planned: Value,
    // If it is to be said.
    error: Option<&BringUpError>,
    private_state: PrivateState,
) -> ApplyResponse {
    for name in [
        MEMBER.certificate_expiry().any(),
        MEMBER.certificate_serials().any(),
        MEMBER.certificates_issued().any(),
    ] {
        planned.set(name, prior.get(name).clone());
    }
    let warning = error.map(|error| {
        let (server, error) = (&member.server, error.to_string());
        Diagnostic::from(Warning::MemberNotChanged { server, error })
    });
    ApplyResponse {
        state: planned.unknown_as_null(),
        private: private_state.with(Note::Unreached).write(),
        diagnostics: warning.into_iter().collect(),
    }
}

fn decoded(block: &Value) -> Result<Decoded, Diagnostics> {
    let mut diagnostics = Diagnostics::new();
    let unreadable = |what: String| Diagnostics::from(Diagnostic::error("The member can't be read", what));
    let topology = cluster::topology_in(block, MEMBER.cluster(), &mut diagnostics);
    let Some(topology) = topology else {
        return Err(if diagnostics.has_errors() {
            diagnostics
        } else {
            unreadable("its cluster is not known".into())
        });
    };
    let member: MemberModel = from_value(&block.unknown_as_null()).map_err(|error| unreadable(error.to_string()))?;
    let layout = plan::layout(block, topology.cluster())?;
    let version = Version::parse(&member.version)
        .map_err(|error| Diagnostic::error("Invalid version of etcd", error.to_string()).at(MEMBER.version()))?;
    Ok(Decoded {
        member,
        topology,
        layout,
        version,
    })
}

#[async_trait]
impl Resource for MemberResource {
    fn name(&self) -> &'static str {
        "etcd_member"
    }

    fn schema(&self) -> Schema {
        model::schema()
    }

    fn upgrade(&self, _version: i64, state: serde_json::Value) -> Result<serde_json::Value, Diagnostic> {
        Ok(drift::upgrade(state))
    }

    fn identity(&self) -> Vec<Attribute> {
        import::identity()
    }

    fn identity_of(&self, state: &Value) -> Value {
        import::identity_of(state)
    }

    async fn import(&self, _context: &Context, request: ImportRequest) -> ImportResponse {
        self.take_over(&request).await
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        model::validate(config)
    }

    async fn plan(&self, _context: &Context, mut request: PlanRequest) -> PlanResponse {
        let of_adoption = Box::pin(self.plan_adoption(&request.prior, &mut request.planned, &request.config)).await;
        let (mut planned, mut diagnostics) = plan::refine(&request.prior, request.planned);
        // Members that are to be there have their cluster stay.
        if let Some(token) = planned.known(MEMBER.cluster().token()) {
            self.connections.session(token).plans.keep_cluster();
        }
        if !diagnostics.has_errors() {
            diagnostics.append(self.plan_version(&request.prior, &planned).await);
            diagnostics.append(combined::check(&self.connections, &request.prior, &planned));
            let download = Box::pin(download::check(&self.connections, &request.prior, &planned));
            diagnostics.extend(download.await);
            diagnostics.append(self.plan_room(&request.prior, &planned, &request.config).await);
            diagnostics.append(Box::pin(self.plan_join(&request.prior, &planned, &request.config)).await);
        }
        diagnostics.append(of_adoption);
        diagnostics.extend(ciphers::check(&planned));
        diagnostics.append(plan::wrong_keys(&planned, &request.config));
        snapshots::refine(&request.config, &mut planned);
        if PrivateState::read(&request.private).has(Note::Unverified) {
            // The last apply was stopped before it had seen the member at work: this one shall.
            planned.set(MEMBER.service(), Value::Unknown);
        }
        diagnostics.append(self.plan_lifetime(&request.prior, &mut planned, &request.config));
        restarts::refine(&request.prior, &mut planned, &request.config);
        let (private, twice) = MEMBERS.comes_or_stays(&self.connections, &request.prior, request.private);
        diagnostics.append(twice);
        let moves = plan::changes_data_dir(&request.prior, &planned);
        PlanResponse {
            planned,
            requires_replace: moves.then(|| MEMBER.data_dir().to_path()).into_iter().collect(),
            private,
            diagnostics,
        }
    }

    async fn plan_destroy(&self, _context: &Context, prior: &Value, private: Vec<u8>) -> (Vec<u8>, Diagnostics) {
        let (private, twice) = MEMBERS.goes(&self.connections, prior, &private).await;
        let token = prior.known(MEMBER.cluster().token());
        let server = prior.known(MEMBER.server());
        let lost = token
            .zip(server)
            .is_some_and(|(token, server)| self.connections.session(token).plans.is_lost(server));
        (private.with_if(lost, Note::Lost).write(), twice)
    }

    async fn read(&self, _context: &Context, request: ReadRequest) -> ReadResponse {
        if let Some(token) = request.state.known(MEMBER.cluster().token()) {
            self.connections.session(token).plans.note_refresh();
        }
        let (state, diagnostics) = self.refresh(request.state, &request.private).await;
        self.note_member(&state);
        ReadResponse {
            state,
            private: request.private,
            diagnostics,
        }
    }

    async fn create(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let within = timeouts::get(&request.planned, MEMBER.timeouts().create(), CREATE);
        self.bring_up(request, within).await
    }

    async fn update(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let within = timeouts::get(&request.planned, MEMBER.timeouts().update(), CREATE);
        self.bring_up(request, within).await
    }

    async fn delete(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let within = timeouts::get(&request.prior, MEMBER.timeouts().delete(), DELETE);
        let (plan, private) = PrivateState::read(&request.private).take_cluster();
        let replaced = private.has(Note::Created);
        let diagnostics = match decoded(&request.prior) {
            Ok(decoded) if drift::is_to_be_adopted(&request.prior) => {
                let name = &decoded.member.server;
                let service = decoded.member.cluster.adopted_from.as_deref().unwrap_or_default();
                Diagnostic::from(MemberBlockRefusal::LeavingNotAdopted { name, service }).into()
            }
            Ok(decoded) if private.has(Note::Lost) => self.forget(&decoded).await,
            Ok(decoded) => self.leave(decoded, (&private, plan), within).await,
            Err(diagnostics) => diagnostics,
        };
        // The mark of a replacement belongs to the plan, and must not be stored.
        let mut private = if replaced {
            PrivateState::of(private.object)
        } else {
            private
        };
        if replaced
            && private.object.is_none()
            && diagnostics.has_errors()
            && let Ok(decoded) = decoded(&request.prior)
        {
            // The plan for one that is tainted does not get its private state.
            private = PrivateState::of(self.belongs_to(&decoded).await);
        }
        ApplyResponse::deleted(request.prior, private.write(), diagnostics)
    }
}
