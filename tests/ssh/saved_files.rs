//! Keys and known_hosts files as people save them.

use terraform_provider_etcd::config::ssh_settings::{HostKeysPinnedInState, SshConfig, SshOverrides};
use terraform_provider_etcd::plugin::value::{Value, from_value};

use crate::connect;
use crate::sshd::Sshd;

/// Logs in with `attribute` of `ssh` set to `value`. The other attributes are correct.
async fn log_in(server: &Sshd, attribute: &str, value: String) -> Result<(), String> {
    let known = server.known_hosts("HOST KEY").display().to_string();
    let mut ssh = Value::object([("known_hosts_file", known.into()), ("port", i64::from(server.port).into())]);
    if !attribute.starts_with("private_key") {
        ssh.set_entry("private_key", server.read("user"));
    }
    ssh.set_entry(attribute, value);
    let ssh = from_value::<SshConfig>(&ssh).expect("read").complete_from_env_and_validate(|_| None);
    let target =
        ssh.and_then(|ssh| ssh.resolve_target(&SshOverrides::default(), "127.0.0.1", HostKeysPinnedInState::default()));
    let connected = connect(&target.map_err(|error| error.to_string())?).await;
    connected.map(drop).map_err(|error| error.to_string())
}

fn save_to_file(server: &Sshd, contents: impl AsRef<[u8]>) -> String {
    std::fs::write(server.path("saved"), contents).expect("written");
    server.path("saved").display().to_string()
}

#[tokio::test]
async fn byte_order_marks_blanks_and_indentation_make_no_difference() {
    let server = Sshd::start("");
    server.known_hosts("HOST KEY");
    let (key, known) = (server.read("user"), server.read("known_hosts"));
    for (mark, before, after) in [("\u{feff}", "", "\n"), ("", "", " \t\r\n"), ("\n", "    ", "\n")] {
        let form =
            |text: &str| mark.to_owned() + &text.lines().map(|line| [before, line, after].concat()).collect::<String>();
        let way = format!("{:?}", (mark, before, after));
        assert_eq!(log_in(&server, "private_key", form(&key)).await, Ok(()), "{way}");
        assert_eq!(log_in(&server, "private_key_file", save_to_file(&server, form(&key))).await, Ok(()), "{way}");
        assert_eq!(log_in(&server, "known_hosts_file", save_to_file(&server, form(&known))).await, Ok(()), "{way}");
    }
}

#[tokio::test]
async fn files_that_powershell_saves_as_utf_16_are_read() {
    let server = Sshd::start("");
    server.known_hosts("HOST KEY");
    for (attribute, file) in [("private_key_file", "user"), ("known_hosts_file", "known_hosts")] {
        let text = format!("\u{feff}{}", server.read(file).replace('\n', "\r\n"));
        let wide = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
        assert_eq!(log_in(&server, attribute, save_to_file(&server, wide)).await, Ok(()), "{attribute}");
    }
}

#[tokio::test]
async fn an_unreadable_key_is_named_and_not_printed() {
    let server = Sshd::start("");
    let key = server.read("user");
    let large = save_to_file(&server, "");
    std::fs::File::create(&large).and_then(|file| file.set_len(2 << 30)).expect("a sparse file");
    let pipe = server.path("pipe").display().to_string();
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().expect("mkfifo").success());
    for (attribute, value, words) in [
        ("private_key_file", large.clone(), "limit of 1 MiB"),
        ("known_hosts_file", large, "limit of 64 MiB"),
        ("private_key_file", pipe.clone(), "not a regular file"),
        ("known_hosts_file", pipe.clone(), "not a regular file"),
        ("config_file", pipe, "not a regular file"),
        ("known_hosts_file", "/dev/zero".to_owned(), "not a regular file"),
        ("known_hosts_file", "/not/there".to_owned(), "/not/there: there is no such file"),
        ("private_key", key.replace('\n', "\\n"), "\\n in place of"),
        ("private_key", "~/.ssh/id_ed25519".to_owned(), "set ssh.private_key_file"),
        ("private_key_file", key.clone(), "belongs in ssh.private_key"),
        ("config_file", key.clone(), "must be the path of the file"),
    ] {
        let error = log_in(&server, attribute, value).await.expect_err(words);
        assert!(error.contains(words), "{error}");
        assert!(key.lines().all(|line| !error.contains(line)), "{error}");
    }
}
