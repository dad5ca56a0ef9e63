//! To which object of Terraform's the member or the k3s on a server belongs: a file beside its configuration says it. A create writes it before
//! it changes anything else, so that the delete of the object before it takes nothing away, whichever process carries that out.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::config::model::private_state::PrivateState;
use crate::config::model::random::random_object_id;
use crate::config::model::server::ServerModel;
use crate::config::warnings::SharedWarning;
use crate::core::membership::object_id::{TerraformObjectId, is_superseded_by_newer_object};
use crate::etcd::api::{ApiError, MemberApi};
use crate::fleet::members::survey::{QUERY_TIMEOUT, Survey};
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::parallel::root_only_file;
use crate::host::{FileSpec, Host, RunError, Script};
use crate::plugin::diagnostics::Diagnostic;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// The object that is to have it.
pub struct OwnershipClaim {
    object_id: TerraformObjectId,
    is_create: bool,
    /// Written down also if nothing says to which object it belongs.
    is_always_written: bool,
    was_written: AtomicBool,
}

impl OwnershipClaim {
    /// Of a create, or of an update of the object whose private state this is.
    ///
    /// # Errors
    /// If the machine gives no random text.
    pub fn new(is_create: bool, private: &[u8]) -> Result<Self, Diagnostic> {
        let own = PrivateState::decode(private).object_id.filter(|_| !is_create);
        Ok(Self {
            is_create,
            is_always_written: is_create || own.is_some(),
            object_id: own.map_or_else(random_object_id, Ok)?,
            was_written: AtomicBool::new(false),
        })
    }

    pub fn object_id(&self) -> &TerraformObjectId {
        &self.object_id
    }

    /// The private state that keeps it.
    pub fn private_state(&self) -> PrivateState {
        let known = self.is_always_written || self.was_written.load(Ordering::Relaxed);
        PrivateState::for_object(Some(self.object_id.clone()).filter(|_| known))
    }

    /// The same after a change that failed: an update keeps the notes that were there before it.
    pub fn private_state_after_failure(&self, before: &PrivateState) -> PrivateState {
        let now = self.private_state();
        if self.is_create {
            return now;
        }
        let mut private_state = before.clone();
        private_state.object_id = private_state.object_id.or(now.object_id);
        private_state
    }

    /// The file in this folder, for a script that brings everything onto the server.
    pub fn file_to_install(&self, folder: &str) -> Option<FileSpec> {
        if self.is_always_written {
            self.was_written.store(true, Ordering::Relaxed);
        }
        self.is_always_written.then(|| claim_file(folder, &self.object_id))
    }

    /// Takes what is on the server already. `now`: the object that it belongs to. Returns whether that was another one, or none.
    ///
    /// # Errors
    /// If the script can't run.
    pub async fn take_ownership(
        &self,
        host: &Host,
        folder: &str,
        now: Option<&TerraformObjectId>,
    ) -> Result<bool, RunError> {
        if now == Some(&self.object_id) || !(self.is_always_written || now.is_some()) {
            return Ok(false);
        }
        write_claim_file(host, folder, &self.object_id).await?;
        self.was_written.store(true, Ordering::Relaxed);
        Ok(true)
    }

    /// A create failed: Terraform keeps the object before it, if there was one, and what is on the server is that one's again.
    pub async fn restore_previous_owner(&self, host: &Host, folder: &str, before: Option<&TerraformObjectId>) {
        if !self.is_create || !self.was_written.load(Ordering::Relaxed) {
            return;
        }
        let given = match before {
            Some(before) => write_claim_file(host, folder, before).await,
            None => {
                let script = Script::new("recording that no Terraform resource owns the server").set("folder", folder);
                host.run_checked(&script.line("remove_files \"$folder/object\""))
                    .await
                    .map(drop)
            }
        };
        if let Err(error) = given {
            // The next plan shows it as drift, and the apply ends that.
            tracing::debug!(%error, "what is on the server was not given back");
        }
    }
}

fn claim_file(folder: &str, object: &TerraformObjectId) -> FileSpec {
    root_only_file(format!("{folder}/object"), &object.to_string())
}

async fn write_claim_file(host: &Host, folder: &str, object: &TerraformObjectId) -> Result<(), RunError> {
    let script =
        Script::new("recording which Terraform resource owns the server").write_file(&claim_file(folder, object));
    host.run_checked(&script).await.map(drop)
}

/// Which object a member belongs to, as its cluster knows it. The server of a member says it too, unless it is down.
pub struct ClaimInEtcd<'a> {
    pub cluster: &'a str,
    pub server: &'a str,
}

impl ClaimInEtcd<'_> {
    /// A member that is added again has another ID, so what is left of a previous one says nothing of it.
    fn key_for_member(&self, id: u64) -> String {
        format!(
            "terraform-provider-etcd/{}/objects/member/{}/{id:x}",
            self.cluster, self.server
        )
    }

    pub async fn record_owner(&self, api: &MemberApi, id: u64, object: &TerraformObjectId) {
        // An election may be under way.
        for _ in 0..3 {
            match api
                .put(&self.key_for_member(id), object.to_string().as_bytes(), QUERY_TIMEOUT)
                .await
            {
                Ok(()) => return,
                Err(error) => tracing::debug!(%error, "the cluster does not know which object the member belongs to"),
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Deletes the key of a member that is removed.
    pub async fn delete(&self, api: &MemberApi, id: u64) {
        if let Err(error) = api.delete(&self.key_for_member(id), QUERY_TIMEOUT).await {
            tracing::debug!(%error, "the cluster still knows which object the member belonged to");
        }
    }

    /// Whether a member belongs to another object than `own`. `thing`: its key in this process. `survey`: only if its server can't be asked.
    ///
    /// # Errors
    /// If the cluster does not answer.
    pub async fn is_superseded(
        &self,
        connections: &Connections,
        thing: &str,
        own: Option<&TerraformObjectId>,
        survey: Option<&Survey>,
    ) -> Result<bool, ApiError> {
        let known = connections
            .newest_objects()
            .and_then(|newest| newest.is_superseded(thing, own));
        if let Some(known) = known {
            return Ok(known);
        }
        let Some((survey, id)) = survey.and_then(|survey| Some((survey, survey.member_list.own_id?))) else {
            return Ok(false);
        };
        let now = survey.api.get(&self.key_for_member(id), QUERY_TIMEOUT).await?;
        let now = now.and_then(|now| TerraformObjectId::parse(&String::from_utf8_lossy(&now)));
        Ok(is_superseded_by_newer_object(own, now.as_ref()))
    }
}

/// Something on a server that may belong to another object.
pub struct ClaimOnServer<'a> {
    /// Its key in this process.
    pub resource_key: String,
    pub server: &'a ServerModel,
    /// The folder with its configuration.
    pub config_dir: &'a str,
    /// The file there that says of which cluster it is, and what has to be in it.
    pub cluster_marker: (&'a str, &'a str),
}

/// Which object something on a server belongs to, as far as a delete has to know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// The object that is asked about.
    ThisObject,
    /// An object that this process has created or planned.
    SuccessorInThisRun,
    /// An object that only the server names. Its create may have failed while the server went down: then no state has it.
    OtherObject,
    /// The server has the token or ID of another cluster.
    OtherCluster,
}

impl Owner {
    /// A warning for the user, if the delete of the object leaves `what` running on `server`.
    pub fn delete_warning(self, member_noun: &str, server: &str) -> Option<Diagnostic> {
        match self {
            Self::ThisObject | Self::SuccessorInThisRun => None,
            Self::OtherObject => Some(SharedWarning::OwnedByAnotherResource { member_noun, server }.into()),
            Self::OtherCluster => {
                let (member_noun, servers) = (&format!("The {member_noun} {server}"), &[server.to_owned()]);
                Some(
                    SharedWarning::NotDeletedFromOtherCluster {
                        resource_description: member_noun,
                        servers,
                    }
                    .into(),
                )
            }
        }
    }
}

impl ClaimOnServer<'_> {
    /// Whether it belongs to a newer object than the one with this private state. A server that can't be reached does not say so.
    pub async fn owner(&self, connections: &Connections, private: &PrivateState) -> Owner {
        let own = private.object_id.as_ref();
        let known = connections
            .newest_objects()
            .and_then(|newest| newest.is_superseded(&self.resource_key, own));
        match known {
            Some(true) => Owner::SuccessorInThisRun,
            Some(false) => Owner::ThisObject,
            None => match self.read_marker_and_owner(connections).await {
                // A power cut can leave the start of the file.
                Some((mark, _)) if !self.cluster_marker.1.starts_with(&mark) => Owner::OtherCluster,
                Some((mark, object))
                    if mark == self.cluster_marker.1 && is_superseded_by_newer_object(own, object.as_ref()) =>
                {
                    Owner::OtherObject
                }
                _ => Owner::ThisObject,
            },
        }
    }

    /// The object that it belongs to, as its server says.
    pub async fn recorded_owner(&self, connections: &Connections) -> Option<TerraformObjectId> {
        let (mark, object) = self.read_marker_and_owner(connections).await?;
        object.filter(|_| mark == self.cluster_marker.1)
    }

    /// The mark of the cluster on the server, and the object there.
    async fn read_marker_and_owner(&self, connections: &Connections) -> Option<(String, Option<TerraformObjectId>)> {
        let host = connections.connect(self.server, CONNECT_TIMEOUT, false).await.ok()?;
        let script = Script::new("reading which Terraform resource owns the server")
            .set("folder", self.config_dir)
            .set("mark", self.cluster_marker.0)
            .line("tell_first_line of \"$folder/$mark\"")
            .line("tell_first_line object \"$folder/object\"");
        let output = host.run_checked(&script).await.ok()?;
        let object = output.value("object").and_then(TerraformObjectId::parse);
        Some((output.value("of")?.trim().to_owned(), object))
    }
}
