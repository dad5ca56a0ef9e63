//! To which object of Terraform's a user, a role or access control belongs. They have no server to note it on, so a key in etcd says it. It is
//! written if a create finds the thing there already, and removed with the thing.

use std::fmt;

use tokio::time::Instant;

use super::{AccessError, Cluster};
use crate::blocks::ownership::objects::{self, Creating};
use crate::config::model::private_state::{Note, PrivateState};
use crate::config::model::random::fresh_incarnation;
use crate::core::membership::incarnation::{Incarnation, is_superseded};
use crate::etcd::api::{Api, ApiError};
use crate::fleet::other_aliases;
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

use super::QUESTION;
use crate::config::schema::access::{AUTH, USER, name_of};
use crate::plugin::field::Field;

/// A user, a role or access control of a cluster.
pub struct Thing {
    kind: String,
    name: String,
    token: Option<String>,
    known_as: String,
    key: String,
    /// The key, and whether it has a password. etcd needs another user to change the latter.
    form: String,
}

impl fmt::Display for Thing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name.as_str() {
            "" => f.write_str("access control"),
            name => write!(f, "the {} {name:?}", self.kind),
        }
    }
}

impl Thing {
    /// Of this kind, as a plan or state has it.
    pub fn of(kind: &str, block: &Value) -> Self {
        let text = |field: Field<String>| block.known(field).unwrap_or_default().to_owned();
        let name = name_of(block).as_str().unwrap_or_default().to_owned();
        let key = format!(
            "terraform-provider-etcd/{}/objects/{kind}/{name}",
            text(AUTH.cluster().name())
        );
        let password = if block.get(USER.password_wo_version()).is_null() {
            ""
        } else {
            " with a password"
        };
        Self {
            form: format!("{key}{password}"),
            token: block.known(AUTH.cluster().token()).map(str::to_owned),
            known_as: format!("{kind} {}/{name}", text(AUTH.cluster().token())),
            key,
            kind: kind.to_owned(),
            name,
        }
    }

    /// The key in etcd that says to which object it belongs.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Whether a delete with this private state comes before a create of the same thing, tainted or not.
    pub fn is_replaced(&self, private: &[u8]) -> bool {
        let private = PrivateState::read(private);
        private.has(Note::Created) && private.thing.as_ref() == Some(&self.form)
    }

    /// The private state for the create of its next object, where Terraform brought this.
    pub fn of_create(&self, private: &[u8]) -> PrivateState {
        let mut private_state = PrivateState::of_create(private);
        private_state.thing = Some(self.form.clone());
        private_state
    }

    /// Notes that this plan has one object of the thing come, or another one go. Returns whether both are so: its block has another address in the
    /// configuration. With `create_before_destroy` the new one was created before, and this process knows that.
    pub fn moves(&self, connections: &Connections, goes: bool, own: Option<&Incarnation>) -> bool {
        let Some(token) = &self.token else { return false };
        let known = { connections.newest() }.and_then(|newest| newest.is_superseded(&self.known_as, own));
        // Both take a note of the plan.
        let (here, elsewhere) = (
            connections.session(token).plans.note_object(&self.known_as, goes),
            other_aliases::has_opposite(&self.known_as, goes),
        );
        known.is_none() && (here || elsewhere)
    }

    /// It is created or deleted now, so the notes of this run's plan no longer count.
    pub fn done(&self) {
        other_aliases::thing_done(&self.known_as);
    }

    /// Refuses a plan that keeps this object, and deletes it at another address.
    pub fn refuse_twice(&self, connections: &Connections, private: &[u8], goes: bool) -> Diagnostics {
        let private = PrivateState::read(private);
        let (block, name) = (format!("etcd_{}", self.kind), self.to_string());
        objects::refuse_twice(connections, (&block, &name), (&self.known_as, &private), goes)
    }

    async fn belongs_to(&self, api: &Api) -> Result<Option<Incarnation>, ApiError> {
        let value = api.get(&self.key, QUESTION).await?;
        Ok(value.and_then(|value| Incarnation::parse(&String::from_utf8_lossy(&value))))
    }

    /// Private state as a refresh leaves it.
    ///
    /// # Errors
    /// If etcd does not answer.
    pub async fn seen(&self, api: &Api, private: &[u8]) -> Result<Vec<u8>, ApiError> {
        let now = self.belongs_to(api).await?;
        let before = PrivateState::read(private);
        let from_import = before.has(Note::Imported) || before.has(Note::FromImport);
        let own = if before.has(Note::Imported) {
            now.clone()
        } else {
            before.object
        };
        let other = is_superseded(own.as_ref(), now.as_ref());
        let private = PrivateState::of(own).with_if(other, Note::OtherObject);
        Ok(private.with_if(from_import, Note::FromImport).write())
    }

    /// Notes that the object with this private state is to stay. Says whether the thing belongs to another one, so that an apply has to change
    /// that.
    pub fn stays(&self, connections: &Connections, private: &[u8]) -> bool {
        let private = PrivateState::read(private);
        let other = private.has(Note::OtherObject);
        if let Some(newest) = connections.newest() {
            newest.note(&self.known_as, private.object);
        }
        other
    }

    /// Whether the thing belongs to a newer object than the one with this private state.
    ///
    /// # Errors
    /// If etcd does not answer.
    pub async fn is_superseded(&self, connections: &Connections, api: &Api, private: &[u8]) -> Result<bool, ApiError> {
        let own = PrivateState::read(private).object;
        let known = connections
            .newest()
            .and_then(|newest| newest.is_superseded(&self.known_as, own.as_ref()));
        Ok(match known {
            Some(known) => known,
            None => is_superseded(own.as_ref(), self.belongs_to(api).await?.as_ref()),
        })
    }

    /// The delete before a create of the same thing leaves it as it is. The create may be part of another apply.
    ///
    /// # Errors
    /// If etcd does not write.
    pub async fn leave_to_successor(&self, api: &Api) -> Result<(), ApiError> {
        api.put(&self.key, LEFT.as_bytes(), QUESTION).await
    }

    /// Removes the claim on a thing that is gone.
    ///
    /// # Errors
    /// If etcd does not answer.
    pub async fn forget(&self, api: &Api) -> Result<(), ApiError> {
        match self.belongs_to(api).await? {
            Some(_) => api.delete(&self.key, QUESTION).await,
            None => Ok(()),
        }
    }
}

/// The key's value for a thing whose delete left it to the next object. No identity has this text.
const LEFT: &str = "left";

/// An object that is created or changed.
pub struct Claim<'a> {
    thing: Thing,
    object: Incarnation,
    creating: Option<Creating<'a>>,
    /// Whether its private state had an identity, or the thing has got one.
    known: bool,
    /// The previous claim in etcd, if it was changed.
    before: Option<Option<Incarnation>>,
}

impl<'a> Claim<'a> {
    /// Of a create, or of an update of the object whose private state this is.
    ///
    /// # Errors
    /// If the machine gives no random text.
    pub fn new(connections: &'a Connections, thing: Thing, creates: bool, private: &[u8]) -> Result<Self, Diagnostic> {
        let own = PrivateState::read(private).object.filter(|_| !creates);
        let known = creates || own.is_some();
        let object = own.map_or_else(fresh_incarnation, Ok)?;
        if creates {
            thing.done();
        }
        let creating = creates.then(|| Creating::new(connections, thing.known_as.clone(), &object));
        Ok(Self {
            thing,
            object,
            creating,
            known,
            before: None,
        })
    }

    /// Enters the cluster, has `work` done there, and says what private state to keep. `work` takes the thing first.
    pub async fn around(
        mut self,
        cluster: Result<Cluster<'a>, AccessError>,
        deadline: Instant,
        work: impl AsyncFnOnce(&Cluster<'a>, &Api, &mut Self) -> Result<(), AccessError>,
    ) -> (Vec<u8>, Result<(), AccessError>) {
        let entered = async {
            let cluster = cluster?;
            let api = cluster.enter(deadline).await?;
            Ok((cluster, api))
        };
        let (api, outcome) = match entered.await {
            Ok((cluster, api)) => {
                let outcome = work(&cluster, &api, &mut self).await;
                (Some(api), outcome)
            }
            Err(error) => (None, Err(error)),
        };
        (self.end(api.as_ref(), &outcome).await, outcome)
    }

    /// Takes the thing, before anything else is changed. `there`: it is there already.
    ///
    /// # Errors
    /// If etcd does not write.
    pub async fn take(&mut self, api: &Api, there: bool) -> Result<(), ApiError> {
        let before = self.thing.belongs_to(api).await?;
        let write = match self.creating {
            Some(_) => there || before.is_some(),
            None => before.is_some() && before.as_ref() != Some(&self.object),
        };
        if write {
            let object = self.object.to_string();
            api.put(&self.thing.key, object.as_bytes(), QUESTION).await?;
            self.known = true;
            self.before = Some(before);
        }
        Ok(())
    }

    /// Whether any object had the thing. Known once it was taken as one that is there.
    pub fn was_claimed(&self) -> bool {
        matches!(self.before, Some(Some(_)))
    }

    /// Whether the delete of its previous object left the thing to this one. Known once it was taken.
    pub fn was_left(&self) -> bool {
        let before = self.before.as_ref().and_then(Option::as_ref);
        before.is_some_and(|before| before.to_string() == LEFT)
    }

    /// The private state to keep. Where a create failed Terraform keeps the object before it, and the thing is that one's again.
    async fn end(self, api: Option<&Api>, outcome: &Result<(), AccessError>) -> Vec<u8> {
        let Some(creating) = self.creating else {
            return PrivateState::of(Some(self.object).filter(|_| self.known)).write();
        };
        if outcome.is_ok() {
            creating.keep();
        } else if let (Some(api), Some(before)) = (api, &self.before) {
            let given = match before {
                Some(before) => api.put(&self.thing.key, before.to_string().as_bytes(), QUESTION).await,
                None => api.delete(&self.thing.key, QUESTION).await,
            };
            if let Err(error) = given {
                tracing::debug!(%error, "{} was not given back", self.thing.key);
            }
        }
        PrivateState::of(Some(self.object)).write()
    }
}
