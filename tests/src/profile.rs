//! The two profiles (G-5). A test either runs on both, with [`on_both_profiles`](crate::on_both_profiles), or takes
//! [`primary`] or [`secondary`]. The tier `swapped-profiles` exchanges these two.

use overlay_protocol::config::Profile;

fn is_swapped() -> bool {
    std::env::var_os("OVERLAY_SWAP_PROFILES").is_some_and(|value| value == "1")
}

/// The profile of most tests: Micronode, or Macronode with `OVERLAY_SWAP_PROFILES=1`.
#[must_use]
pub fn primary() -> Profile {
    if is_swapped() { Profile::Macronode } else { Profile::Micronode }
}

/// The profile that is not [`primary`].
#[must_use]
pub fn secondary() -> Profile {
    if is_swapped() { Profile::Micronode } else { Profile::Macronode }
}

/// The profile in a manifest, in flow form. A Micronode has amnesia; a Macronode is tested without.
#[must_use]
pub fn manifest(profile: Profile) -> &'static str {
    match profile {
        Profile::Micronode => "profile: Micronode, amnesia: true",
        Profile::Macronode => "profile: Macronode, amnesia: false",
    }
}

/// The [`primary`] profile as members of `spec` in block form, for a line that is indented by two spaces.
#[must_use]
pub fn primary_in_spec() -> String {
    manifest(primary()).replace(", ", "\n  ")
}

/// Value of the label `amnesia`, which every metric has.
#[must_use]
pub fn amnesia(profile: Profile) -> &'static str {
    match profile {
        Profile::Micronode => "on",
        Profile::Macronode => "off",
    }
}

/// Makes two tests of each function `fn(Profile) -> Result<()>`: `micronode::NAME` and
/// `macronode::NAME`. A name may have attributes, such as `#[ignore]`.
#[macro_export]
macro_rules! on_both_profiles {
    ($($(#[$attribute:meta])* $name:ident),+ $(,)?) => {
        mod micronode {
            $(#[test]
            $(#[$attribute])*
            fn $name() -> anyhow::Result<()> {
                super::$name(overlay_protocol::config::Profile::Micronode)
            })+
        }
        mod macronode {
            $(#[test]
            $(#[$attribute])*
            fn $name() -> anyhow::Result<()> {
                super::$name(overlay_protocol::config::Profile::Macronode)
            })+
        }
    };
}
