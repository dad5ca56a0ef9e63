//! Checks a server's SSH settings together with the provider's. A value that the other side overrides is never used,
//! so neither side can be judged alone.

use super::{SSH, SshConfig};
use crate::config::field::Field;
use crate::config::schema::checks::TextFlaw;
use crate::config::schema::server::SERVER;
use crate::host::platform::local_path;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::value::Value;

/// The value of a setting that takes effect for a server.
struct MergedSetting<'a> {
    text: &'a str,
    /// The attribute that has the value, as a message names it.
    source: String,
    /// The attribute of the server at which an error is shown.
    path: Path,
}

impl MergedSetting<'_> {
    fn error(&self, flaw: TextFlaw) -> Diagnostic {
        flaw.error_about(&self.source).at(self.path.clone())
    }

    fn check(self) -> Option<Diagnostic> {
        TextFlaw::of(self.text).map(|flaw| self.error(flaw))
    }

    /// A host key may end with a newline.
    fn check_host_key(self) -> Option<Diagnostic> {
        self.text.trim().is_empty().then(|| self.error(TextFlaw::Empty))
    }

    fn check_file(self) -> Option<Diagnostic> {
        TextFlaw::of_local_path(self.text, &local_path(self.text)).map(|flaw| self.error(flaw))
    }
}

/// A server's value, which may have unknowns, and its path in the block.
struct ServerSettings<'a> {
    server: &'a Value,
    path: &'a Path,
}

impl<'a> ServerSettings<'a> {
    /// The server's own setting or, if that is null, the provider's. `None` if it is unknown, or unset on both sides.
    fn merged(&self, own: Field<String>, provider: Option<MergedSetting<'a>>) -> Option<MergedSetting<'a>> {
        match self.server.get(own) {
            Value::Null => provider,
            value => {
                let source = format!("The server's `{own}`");
                Some(MergedSetting { text: value.as_str()?, source, path: self.path.join(own) })
            }
        }
    }

    /// A setting of the provider's `ssh`, or of the object `parent` in it.
    fn of_provider(&self, parent: &str, field: Field<String>, text: Option<&'a str>) -> Option<MergedSetting<'a>> {
        let source = format!("The provider's `ssh.{parent}{field}`");
        Some(MergedSetting { text: text?, source, path: self.path.join(SERVER.ssh()) })
    }
}

impl SshConfig {
    /// Refuses the settings with which no login to `server` can work. Errors are reported below `path`.
    pub fn check_merged_with_server(&self, server: &Value, path: &Path) -> Diagnostics {
        let own = SERVER.ssh();
        if server.is_unknown() || server.get(own).is_unknown() {
            return Diagnostics::new();
        }
        let settings = ServerSettings { server, path };
        let provider = |field, text| settings.of_provider("", field, text);
        let errors = [
            settings.merged(own.host(), None).and_then(|host| self.check_host(&host)),
            settings.merged(own.user(), provider(SSH.user(), self.user.as_deref())).and_then(MergedSetting::check),
            settings.merged(own.host_key(), None).and_then(MergedSetting::check_host_key),
            provider(SSH.config_file(), self.config_file.as_deref()).and_then(MergedSetting::check_file),
            provider(SSH.private_key_file(), self.private_key_file.as_deref()).and_then(MergedSetting::check_file),
        ];
        let mut errors: Diagnostics = errors.into_iter().flatten().collect();
        let bastion = server.get(own.bastion());
        if !bastion.is_unknown() && (self.bastion.is_some() || !bastion.is_null()) {
            errors.append(self.check_merged_bastion(&settings));
        }
        errors
    }

    fn check_merged_bastion<'a>(&'a self, settings: &ServerSettings<'a>) -> Diagnostics {
        let own = SERVER.ssh().bastion();
        let provider = |field, read: fn(&Self) -> Option<&str>| {
            settings.of_provider("bastion.", field, self.bastion.as_deref().and_then(read))
        };
        let has_own_host = !settings.server.get(own.host()).is_null();
        let host = settings.merged(own.host(), provider(SSH.host(), |bastion| bastion.host.as_deref()));
        let user = provider(SSH.user(), |bastion| bastion.user.as_deref())
            .or_else(|| settings.of_provider("", SSH.user(), self.user.as_deref()));
        // The provider's key is that of the provider's bastion.
        let host_key = provider(SSH.host_key(), |bastion| bastion.host_key.as_deref()).filter(|_| !has_own_host);
        let errors = [
            match host {
                Some(host) => self.check_host(&host),
                None if has_own_host || self.openssh_reaches("") => None,
                None => Some(missing_bastion_host_error().at(settings.path.join(own.host()))),
            },
            settings.merged(own.user(), user).and_then(MergedSetting::check),
            settings.merged(own.host_key(), host_key).and_then(MergedSetting::check_host_key),
            provider(SSH.private_key_file(), |bastion| bastion.private_key_file.as_deref())
                .and_then(MergedSetting::check_file),
        ];
        errors.into_iter().flatten().collect()
    }

    fn check_host(&self, host: &MergedSetting<'_>) -> Option<Diagnostic> {
        TextFlaw::of(host.text).filter(|_| !self.openssh_reaches(host.text)).map(|flaw| host.error(flaw))
    }

    /// Whether `config_file` has a `HostName` or a `ProxyCommand` for a host whose own name leads nowhere.
    fn openssh_reaches(&self, host: &str) -> bool {
        let settings = self.openssh_host_settings(host, self.port, None).ok().flatten();
        settings.is_some_and(|settings| settings.proxy_command.is_some() || TextFlaw::of(&settings.host).is_none())
    }
}

fn missing_bastion_host_error() -> Diagnostic {
    let detail = "A bastion is configured, but neither the server nor the provider sets `ssh.bastion.host`. Set it in one of them. To connect \
        without a bastion, set the whole `ssh.bastion` to `null` in both.";
    Diagnostic::error("The bastion has no host", detail)
}
