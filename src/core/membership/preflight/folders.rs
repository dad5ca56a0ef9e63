//! The member's user can enter the folder of its configuration. The member itself checks the folders of its data and its program.

use super::{Check, Judge, Note, Probe, Server, Severity, Verdict};

pub(super) const CHECK: Check = Check {
    name: "folders",
    description: "Whether the preflight checks that the member's system user can enter `/etc/etcd`. Default: true.",
    probe: Some(Probe {
        script: include_str!("folders.sh"),
        function: "try_folders",
        parse: |answers, server| server.closed_folder = answers.one("closed_folder").map(str::to_owned),
    }),
    judge: Judge::EachServer(judge),
};

fn judge(name: &str, server: &Server, verdict: &mut Verdict) {
    if let Some(folder) = &server.closed_folder {
        verdict.note(Closed(name, folder));
    }
}

/// A server, and its folder.
struct Closed<'a>(&'a str, &'a str);

impl From<Closed<'_>> for Note {
    fn from(Closed(name, folder): Closed<'_>) -> Self {
        let text = format!(
            "{name}: the member's system user can't enter {folder}. Unless another program needs these restricted permissions, run on the server: chown \
             root:root /etc/etcd && chmod o+x /etc/etcd"
        );
        Self::new("folder-closed", Severity::Error, text)
    }
}
