//! `ephemeral "etcd_client_certificate"`: a client certificate and its private key, which are never stored in a state.

use std::sync::Arc;

use crate::blocks::client_certificate::{issue, settings};
use crate::config::schema::certificate::ephemeral_attributes;
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{Context, EphemeralResource, OpenResponse};
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::schema::Schema;
use crate::plugin::value::Value;

pub struct EphemeralClientCertificate {
    connections: Arc<Connections>,
}

impl EphemeralClientCertificate {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }
}

impl EphemeralResource for EphemeralClientCertificate {
    fn name(&self) -> &'static str {
        "etcd_client_certificate"
    }

    fn schema(&self) -> Schema {
        Schema {
            version: 0,
            description: "A certificate for a client of etcd, with its key, issued for this run. Neither is stored anywhere.",
            attributes: ephemeral_attributes(),
        }
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        settings::validate(config)
    }

    async fn open(&self, _context: &Context, config: Value) -> OpenResponse {
        match issue::issue(&self.connections, &config) {
            Ok(certificate) => {
                OpenResponse { result: certificate.set_computed_attributes(config), ..OpenResponse::default() }
            }
            Err(error) => Diagnostics::from(error).into(),
        }
    }
}
