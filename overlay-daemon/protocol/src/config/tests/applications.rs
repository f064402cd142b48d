use super::*;

fn with(applications: &[(&str, &str, &str)]) -> String {
    let entry = |(name, path, more): &(&str, &str, &str)| {
        format!("[[application]]\nname = {name:?}\nidentity = \"spiffe://example.org/ns/a/{path}\"\n{more}\n")
    };
    format!("{C6}{}", applications.iter().map(entry).collect::<String>())
}

#[test]
fn applications_change_without_a_restart() {
    let before = parse_daemon(C6).unwrap();
    let after = parse_daemon(&with(&[("cart", "client/a", "rps = 9"), ("shop/cart", "client/b", "")])).unwrap();
    assert_eq!(after.applications.iter().map(|a| a.rps).collect::<Vec<_>>(), [Some(9), None]);
    assert_eq!(parse_daemon(&after.to_toml().unwrap()).unwrap(), after);
    assert_eq!(before.with_live_settings(&after), after);
    assert_eq!(before.restart_hash(), after.restart_hash());
    assert!(!before.to_toml().unwrap().contains("application"), "the hash of such a file must not change");
}

#[test]
fn mistakes_in_applications_name_their_field() {
    for (second, want) in [
        (("cart", "client/b", ""), "name: must differ"),
        (("Cart", "client/b", ""), "name: must be 1 to 127"),
        (("b", "client/a", ""), "identity: must differ"),
        (("b", "overlaynode/b", ""), "identity: must be spiffe://"),
        (("b", "client/b", "rps = 0"), "rps: must be 1 to"),
        (("b", "client/b", "rps = 100"), "rps: must be less than overlay.rps (500)"),
    ] {
        let errors = report(parse_daemon(&with(&[("cart", "client/a", "rps = 400"), second])));
        assert!(errors.len() == 1 && errors[0].contains(&format!("application[1].{want}")), "{errors:?}");
    }
    let unlisted = with(&[("cart", "client/a", "")]).replacen("[overlay]", "[overlay]\nclients = []", 1);
    assert!(report(parse_daemon(&unlisted))[0].contains("must be listed in overlay.clients"));
}
