//! `etcd_key`: one key and its value.

use std::sync::Arc;

use async_trait::async_trait;
use tokio::time::Instant;

use crate::blocks::access::objects::{Claim, Thing};
use crate::blocks::access::{
    AccessError, CHANGE, Cluster, READ, belongs_to_another, changed, deleted, import, known, looked, plan, plan_destroy,
};
use crate::config::model::private_state::{Note, PrivateState};
use crate::config::model::reference::remember_cluster;
use crate::config::schema::access::KEY;
use crate::core::access::AccessRefusal;
use crate::core::access::key::{Owner, is_to_write};
use crate::etcd::api::Api;
use crate::etcd::api::keys::{Listing, Stored};
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{
    ApplyRequest, ApplyResponse, Context, ImportRequest, ImportResponse, PlanRequest, PlanResponse, ReadRequest,
    ReadResponse, Resource,
};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::{Attribute, Schema};
use crate::plugin::value::Value;

const KIND: &str = "key";

pub struct KeyResource {
    connections: Arc<Connections>,
}

impl KeyResource {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    async fn enter(&self, state: &Value) -> Result<Api, AccessError> {
        Cluster::of(&self.connections, state)?
            .enter(Instant::now() + READ)
            .await
    }

    async fn look(&self, request: &ReadRequest) -> Result<Option<(Value, Vec<u8>)>, AccessError> {
        let api = Cluster::of(&self.connections, &request.state)?
            .enter_to_refresh()
            .await?;
        let thing = Thing::of(KIND, &request.state);
        let (there, private) = tokio::join!(observe(&api, key(&request.state)), thing.seen(&api, &request.private));
        let is_imported = PrivateState::read(&request.private).has(Note::Imported);
        let private = private?;
        Ok(there?.map(|there| (refreshed(request.state.clone(), &there, is_imported), private)))
    }

    async fn apply(&self, request: ApplyRequest) -> ApplyResponse {
        let mut state = known(&request.planned);
        let thing = Thing::of(KIND, &state);
        let claim = match Claim::new(&self.connections, thing, request.prior.is_null(), &request.private) {
            Ok(claim) => claim,
            Err(diagnostic) => return ApplyResponse::refused(request.prior, request.private, diagnostic.into()),
        };
        let cluster = Cluster::of(&self.connections, &state);
        let mut revision = 0;
        let work = async |_: &Cluster<'_>, api: &Api, claim: &mut Claim<'_>| {
            revision = write(api, &request, claim).await?;
            Ok(())
        };
        let (private, outcome) = claim.around(cluster, Instant::now() + CHANGE, work).await;
        let what = format!("The key {}", key(&state));
        if request.planned.get(KEY.revision()).is_unknown() {
            state.set(KEY.revision(), revision);
        }
        let state = if outcome.is_ok() { state } else { request.prior };
        changed(
            &what,
            state,
            private,
            outcome.map_err(|error| (KEY.key().to_path(), error)),
        )
    }

    async fn take_away(&self, prior: &Value, private: &[u8]) -> Result<(), AccessError> {
        let api = &self.enter(prior).await?;
        let thing = Thing::of(KIND, prior);
        if belongs_to_another(&self.connections, &thing, api, private).await? {
            return Ok(());
        }
        if thing.is_replaced(private) {
            return Ok(thing.leave_to_successor(api).await?);
        }
        api.delete(key(prior), READ).await?;
        Ok(thing.forget(api).await?)
    }
}

fn key(block: &Value) -> &str {
    block.known(KEY.key()).unwrap_or_default()
}

async fn observe(api: &Api, key: &str) -> Result<Option<Stored>, AccessError> {
    match api.list(key.as_bytes(), &[], READ).await? {
        Listing::Complete { mut keys, .. } => Ok(keys.pop()),
        Listing::TooLarge => Err(AccessRefusal::KeysTooLarge(format!("the key {key:?}")).into()),
    }
}

/// A secret value stays out of the state. Its drift is another revision, and shows as a version that is missing.
fn refreshed(mut state: Value, there: &Stored, is_imported: bool) -> Value {
    if is_imported || !state.get(KEY.value()).is_null() {
        state.set(KEY.value(), String::from_utf8_lossy(&there.value).into_owned());
    } else if state.known(KEY.revision()) != Some(there.revision) {
        state.set(KEY.value_wo_version(), Value::Null);
    }
    state.set(KEY.revision(), there.revision);
    state
}

/// Returns the revision to keep in the state.
async fn write(api: &Api, request: &ApplyRequest, claim: &mut Claim<'_>) -> Result<i64, AccessError> {
    let (prior, planned) = (&request.prior, &request.planned);
    let (key, secret) = (key(planned), request.config.known(KEY.value_wo()));
    let wanted = secret.or(planned.known(KEY.value())).unwrap_or_default();
    let mut there = observe(api, key).await?;
    let is_same_version = !prior.is_null() && prior.get(KEY.value_wo_version()) == planned.get(KEY.value_wo_version());
    let revision = |there: &Option<Stored>| there.as_ref().map_or(0, |there| there.revision);
    // An ephemeral value may differ in each run.
    if secret.is_some() && is_same_version && prior.known(KEY.revision()) == Some(revision(&there)) {
        return claim
            .take(api, true)
            .await
            .map(|()| revision(&there))
            .map_err(Into::into);
    }
    // The claim is written first, so that the next apply knows the key if this one is interrupted.
    claim.take(api, true).await?;
    let owner = match (!prior.is_null() || claim.was_left(), claim.was_claimed()) {
        (true, _) => Owner::This,
        (false, true) => Owner::SomeResource,
        (false, false) => Owner::Unknown,
    };
    if !is_to_write(key, wanted, there.as_ref().map(|there| there.value.as_slice()), owner)? {
        return Ok(revision(&there));
    }
    for _ in 0..3 {
        if let Some(written) = api.put_unless_changed(key, wanted, revision(&there), READ).await? {
            return Ok(written);
        }
        if owner != Owner::This {
            break;
        }
        there = observe(api, key).await?;
    }
    Err(AccessRefusal::KeyExists(key.to_owned()).into())
}

#[async_trait]
impl Resource for KeyResource {
    fn name(&self) -> &'static str {
        "etcd_key"
    }

    fn schema(&self) -> Schema {
        Schema {
            version: 0,
            description: "One key and its value. The provider writes it over SSH, so no client port has to be open.",
            attributes: remember_cluster(KEY.attributes()),
        }
    }

    fn identity(&self) -> Vec<Attribute> {
        import::identity(Some("The key."))
    }

    fn identity_of(&self, state: &Value) -> Value {
        import::identity_of(state, true)
    }

    async fn import(&self, _context: &Context, request: ImportRequest) -> ImportResponse {
        import::take_over(&self.connections, self.name(), &request, Some(KEY.key())).await
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        let parts =
            [KEY.value().any(), KEY.value_wo().any(), KEY.value_wo_version().any()].map(|part| config.get(part));
        let [plain, secret, version] = parts.map(|part| !part.is_null());
        if parts.iter().any(|part| part.is_unknown()) || (plain != secret && secret == version) {
            return Diagnostics::new();
        }
        let detail = "Set `value`, or set `value_wo` and `value_wo_version`. Terraform does not store `value_wo`, so only its version shows a change.";
        Diagnostic::error("A key needs exactly one value", detail)
            .at(KEY.value())
            .into()
    }

    async fn plan(&self, _context: &Context, request: PlanRequest) -> PlanResponse {
        let prior = request.prior.clone();
        let mut response = plan(&self.connections, KIND, request);
        if response.planned != prior {
            response.planned.set(KEY.revision(), Value::Unknown);
        }
        response
    }

    async fn plan_destroy(&self, _context: &Context, prior: &Value, private: Vec<u8>) -> (Vec<u8>, Diagnostics) {
        plan_destroy(&self.connections, KIND, prior, &private)
    }

    async fn read(&self, _context: &Context, request: ReadRequest) -> ReadResponse {
        let found = self.look(&request).await;
        let what = format!("The key {}", key(&request.state));
        looked(&self.connections, &what, request, found).await
    }

    async fn create(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        self.apply(request).await
    }

    async fn update(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        self.apply(request).await
    }

    async fn delete(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let outcome = self.take_away(&request.prior, &request.private).await;
        let what = format!("The key {}", key(&request.prior));
        deleted(&what, request.prior, &request.private, outcome)
    }
}
