/// A network drive may be mounted at the same place on all servers.
#[test]
fn a_folder_belongs_to_one_server() {
    let folder = tempfile::tempdir().unwrap();
    let shared = folder.path().join("shared");
    let snapshot = shared.join("main-20260131T235959Z-r1.db");
    std::fs::create_dir(&shared).unwrap();
    let on = |server: &str, call: &str| {
        let etc = folder.path().join(server);
        std::fs::create_dir_all(etc.join("main")).unwrap();
        let functions = include_str!("../../../shared/scripts/scheduled_snapshots.sh")
            .replace("/etc/etcd", &etc.display().to_string());
        let text = format!(
            "set -eu; service_do() {{ :; }}; timer_forget() {{ :; }}\n{}\n{}{}{functions}{call}",
            include_str!("../../../host/files.sh"),
            include_str!("../../../host/init/units.sh"),
            crate::etcd::snapshot::name::SCRIPT
        );
        let output = std::process::Command::new("sh")
            .args(["-c", &text, "sh"])
            .arg(&shared)
            .output();
        output.unwrap()
    };
    let claims = |server: &str| on(server, "claim_folder main \"$1\"");
    for _ in 0..2 {
        assert!(claims("a1").status.success());
    }
    let refused = claims("b1");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("another server has its snapshots in"));
    std::fs::write(&snapshot, "").unwrap();
    for (server, remains) in [("b1", true), ("a1", false)] {
        let taker = format!("directory={}\n", shared.display());
        std::fs::write(folder.path().join(server).join("main/scheduled-snapshot"), taker).unwrap();
        assert!(on(server, "remove_snapshots main delete_data").status.success());
        assert_eq!(snapshot.exists(), remains, "{server} leaves");
    }
    assert!(claims("b1").status.success(), "it is free");
}
