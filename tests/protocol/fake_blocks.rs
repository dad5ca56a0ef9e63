//! The fake provider's action, ephemeral resource and list resource.

use std::time::{Duration, UNIX_EPOCH};

use terraform_provider_etcd::plugin::block::{
    Action, Context, Deferral, EphemeralResource, ListRequest, ListResource, ListResult, ListResultSender,
    OpenResponse, ProgressReporter, RenewResponse,
};
use terraform_provider_etcd::plugin::diagnostics::{Diagnostic, Diagnostics};
use terraform_provider_etcd::plugin::path::Path;
use terraform_provider_etcd::plugin::schema::{Attribute, Schema};
use terraform_provider_etcd::plugin::value::Value;

/// The fake action `things_shake`, which repeats a step a given number of times and reports its progress.
pub(crate) struct FakeAction;

pub(crate) fn action_schema() -> Schema {
    Schema {
        description: "Shakes a thing.",
        attributes: vec![
            Attribute::string("thing").required(),
            Attribute::number("times").default(2),
            Attribute::string("password").write_only(),
            Attribute::object("strength", vec![Attribute::number("force").default(1)]),
        ],
        ..Schema::default()
    }
}

impl Action for FakeAction {
    fn name(&self) -> &'static str {
        "things_shake"
    }

    fn schema(&self) -> Schema {
        action_schema()
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        match config.entry("thing").as_str() {
            Some("") => Diagnostic::error("Shake what?", "Say it.").at(Path::from_attribute("thing")).into(),
            _ => Diagnostics::new(),
        }
    }

    fn reason_to_defer(&self, config: &Value) -> Option<Deferral> {
        config.entry("thing").is_unknown().then_some(Deferral::ConfigurationUnknown)
    }

    async fn plan(&self, _: &Context, config: Value) -> Diagnostics {
        match config.entry("thing").as_str() {
            Some("glass") => Diagnostic::error("Glass breaks", "Leave it.").at(Path::from_attribute("thing")).into(),
            _ => Diagnostics::new(),
        }
    }

    async fn invoke(&self, context: &Context, config: Value, progress: &ProgressReporter) -> Diagnostics {
        let thing = config.entry("thing").as_str().unwrap_or_default().to_owned();
        for time in 1..=config.entry("times").as_i64().unwrap_or_default() {
            progress.report(format!("{thing} is shaken, {time}"));
        }
        if config.entry("password").as_str().is_some() {
            progress.report("with a password");
        }
        match thing.as_str() {
            "panic" => panic!("it fell down"),
            "slow" => {
                context.stop.cancelled().await;
                Diagnostic::error("Stopped", "It may be shaken again.").into()
            }
            "vase" => Diagnostic::error("It broke", "Glue it.").at(Path::from_attribute("thing")).into(),
            _ => Diagnostics::new(),
        }
    }
}

/// The fake ephemeral resource `things_pass`, which has to be renewed after a while.
pub(crate) struct FakeEphemeralResource;

pub(crate) fn ephemeral_schema() -> Schema {
    Schema {
        description: "Lets things in.",
        attributes: vec![
            Attribute::string("holder").required(),
            Attribute::string("door").default("front"),
            Attribute::string("code").computed().sensitive(),
        ],
        ..Schema::default()
    }
}

impl EphemeralResource for FakeEphemeralResource {
    fn name(&self) -> &'static str {
        "things_pass"
    }

    fn schema(&self) -> Schema {
        ephemeral_schema()
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        match config.entry("holder").as_str() {
            Some("") => Diagnostic::error("A pass for whom?", "Say it.").at(Path::from_attribute("holder")).into(),
            _ => Diagnostics::new(),
        }
    }

    fn reason_to_defer(&self, config: &Value) -> Option<Deferral> {
        let later = config.entry("holder").as_str() == Some("later");
        later.then_some(Deferral::PrerequisiteAbsent)
    }

    async fn open(&self, _: &Context, mut config: Value) -> OpenResponse {
        if config.entry("holder").as_str() == Some("stranger") {
            return Diagnostics::from(Diagnostic::error("Strangers get none", "Introduce yourself.")).into();
        }
        config.set_entry("code", "open-sesame");
        OpenResponse {
            result: config,
            private: b"pass-1".to_vec(),
            renew_at: Some(UNIX_EPOCH + Duration::from_millis(1_500)),
            ..OpenResponse::default()
        }
    }

    async fn renew(&self, _: &Context, private: Vec<u8>) -> RenewResponse {
        RenewResponse { private: [private, b"+".to_vec()].concat(), ..RenewResponse::default() }
    }

    async fn close(&self, _: &Context, private: Vec<u8>) -> Diagnostics {
        Diagnostic::warning("closed", "Closed", String::from_utf8_lossy(&private)).into()
    }
}

/// A fake list resource, which lists the `things_thing` resources on a given shelf.
pub(crate) struct FakeListResource;

pub(crate) fn list_schema() -> Schema {
    Schema {
        description: "Things on a shelf.",
        attributes: vec![Attribute::string("shelf").required(), Attribute::number("things").default(3)],
        ..Schema::default()
    }
}

impl ListResource for FakeListResource {
    fn name(&self) -> &'static str {
        "things_thing"
    }

    fn schema(&self) -> Schema {
        list_schema()
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        match config.entry("shelf").as_str() {
            Some("") => Diagnostic::error("Which shelf?", "Say it.").at(Path::from_attribute("shelf")).into(),
            _ => Diagnostics::new(),
        }
    }

    async fn list(&self, _: &Context, request: ListRequest, findings: &ListResultSender) -> Diagnostics {
        let shelf = request.config.entry("shelf").as_str().unwrap_or_default();
        let there = request.config.entry("things").as_i64().unwrap_or_default();
        for number in (1..=there).take(request.limit.unwrap_or(usize::MAX)) {
            let name = format!("{shelf}-{number}");
            let resource = Value::object([("name", name.as_str().into()), ("size", 5.into()), ("id", "found".into())]);
            findings.send(ListResult {
                identity: Value::object([("name", name.as_str().into())]),
                display_name: format!("Thing {name}"),
                resource_state: request.includes_resource_state.then_some(resource),
                ..ListResult::default()
            });
        }
        match shelf {
            "dusty" => Diagnostic::warning("dusty", "Dusty", "Not everything can be seen.").into(),
            _ => Diagnostics::new(),
        }
    }
}
