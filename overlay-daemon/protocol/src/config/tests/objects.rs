use super::*;

#[test]
fn the_cache_changes_without_a_restart() {
    let before = parse_daemon(C6).unwrap();
    let after = parse_daemon(&format!("{C6}[cache]\nttl_ms = 5000\n")).unwrap();
    assert_eq!(parse_daemon(&after.to_toml().unwrap()).unwrap(), after);
    assert_eq!(before.differences(&after), ["cache.ttl_ms = 5000"]);
    assert_eq!(before.restart_hash(), after.restart_hash());
    assert!(!before.to_toml().unwrap().contains("cache"), "the hash of such a file must not change");
}

#[test]
fn mistakes_about_room_name_their_field() {
    for (section, want) in [
        ("[cache]\nmemory_bytes = 2_000_000_000", "raise overlay.memory_bytes"),
        ("[cache]\nbytes_per_second = 20", "cache.bytes_per_second: must be 1000000 to"),
        ("[storage]\npath = '/data'\nsize_bytes = 2_000_000", "storage.path: needs profile Macronode"),
        ("[storage]\nsize_bytes = 2_000_000", "storage.path: is required"),
    ] {
        let error = parse_daemon(&format!("{C6}{section}\n")).unwrap_err()[0].to_string();
        assert!(error.contains(want), "{error}");
    }
}
