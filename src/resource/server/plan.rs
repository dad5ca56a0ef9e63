//! Plans a server: which of its facts stay, and which are learnt again.

use super::machine::Machine;
use super::{FACTS, READ, ServerResource};
use crate::plugin::block::PlanRequest;
use crate::plugin::value::{Value, from_value};
use crate::shared::model::server::{self as model, ServerModel};
use crate::shared::schema::server::SERVER;
use crate::shared::servers::connections::ConnectionError;

impl ServerResource {
    pub(super) async fn refine(&self, request: &PlanRequest) -> Value {
        let (prior, mut planned) = (&request.prior, request.planned.clone());
        if prior.is_null() {
            return planned;
        }
        let refreshed = self.take_refreshed(prior);
        let unchanged = planned == *prior;
        for kept in [FACTS.machine_revision().any(), FACTS.sandbox_omits().any()] {
            planned.set(kept, prior.get(kept).clone());
        }
        planned.set(FACTS.bastion_host_key(), model::planned_bastion_key(prior, &planned));
        let elsewhere = model::is_elsewhere(prior, &planned);
        if elsewhere {
            // It may be another machine, with another key. Whether that one is right known_hosts says, as for a new server.
            planned.set(FACTS.host_key(), Value::Unknown);
            planned.set(FACTS.bastion_host_key(), Value::Unknown);
        }
        // The plan during the apply may leave open only what the plan before it has left open.
        let may_be_new = elsewhere
            || !request.config.is_wholly_known()
            || prior.get(SERVER.instance_id()) != planned.get(SERVER.instance_id())
            || (unchanged && !refreshed && self.may_be_another(prior, &request.private).await);
        if may_be_new {
            for fact in [
                FACTS.machine_revision().any(),
                FACTS.os().any(),
                FACTS.arch().any(),
                FACTS.init_system().any(),
                FACTS.sandbox_omits().any(),
                FACTS.addresses().any(),
            ] {
                planned.set(fact, Value::Unknown);
            }
        }
        planned
    }

    /// Looks at the machine. One that does not answer may be a new one that still boots.
    async fn may_be_another(&self, prior: &Value, private: &[u8]) -> bool {
        let (Some(before), Ok(server)) = (Machine::read(private), from_value::<ServerModel>(prior)) else {
            return false;
        };
        match self.connections.connect(&server, READ, false).await {
            Ok(host) => !{ host.facts().await }.is_ok_and(|facts| !Machine::of(&facts).is_new(Some(&before))),
            Err(error) => matches!(error, ConnectionError::Connect(_)),
        }
    }
}
