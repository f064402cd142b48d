//! Which names of a folder are no part of an input.
//!
//! The crate `ignore` would change the meaning of released patterns: it gives `#`, `\` and braces a role.

use std::path::Path;
use std::str::FromStr;

use glob::{MatchOptions, Pattern};

/// What nobody means to sync: the files of Git and of the file system, and the swap and lock files of Vim, nano, Emacs, Kate,
/// LibreOffice and JetBrains' editors.
const DEFAULTS: [&str; 9] =
    [".git", "lost+found", ".*.sw[a-px]", ".*.swpx", ".#*", "#*#", ".*.kate-swp", ".~lock.*#", "*___jb_???___"];
/// A ConfigMap volume and a follower keep their versions under such names, so no follower accepts one.
const RESERVED: &str = "..*";

const OPTIONS: MatchOptions =
    MatchOptions { case_sensitive: true, require_literal_separator: true, require_literal_leading_dot: false };

/// A pattern for files and folders to leave out, like a line of `.gitignore`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exclude {
    pattern: Pattern,
    /// It has a `/` before its end, so it is compared with the whole path and not with the name.
    is_anchored: bool,
    /// It ends with `/`.
    is_for_folders: bool,
    /// It begins with `!`, and takes back what an earlier pattern has left out.
    is_negated: bool,
}

impl FromStr for Exclude {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_negated = text.starts_with('!');
        let text = text.strip_prefix('!').unwrap_or(text);
        let is_for_folders = text.ends_with('/');
        let text = text.trim_end_matches('/');
        let is_anchored = text.contains('/');
        let text = text.trim_start_matches("./").trim_start_matches('/');
        if text.split('/').any(|part| ["", ".", ".."].contains(&part)) {
            return Err("must be a name or a path within the folder, such as '*.bak' or 'docs/drafts'".to_owned());
        }
        let pattern =
            Pattern::new(text).map_err(|error| format!("must be a pattern such as '*.bak': {}", error.msg))?;
        Ok(Self { pattern, is_anchored, is_for_folders, is_negated })
    }
}

impl Exclude {
    /// The pattern without `root`, if it begins with that path as a shell completes it, and so would match nothing.
    #[must_use]
    pub fn without_root(&self, root: &Path) -> Option<&Path> {
        let root = root.strip_prefix(".").or_else(|_| root.strip_prefix("/")).unwrap_or(root);
        let rest = Path::new(self.pattern.as_str()).strip_prefix(root).ok();
        rest.filter(|rest| ![root, rest].contains(&Path::new("")))
    }

    fn matches(&self, root: &Path, path: &Path) -> bool {
        let compared = if self.is_anchored { path.strip_prefix(root).ok() } else { path.file_name().map(Path::new) };
        let is_match = compared.is_some_and(|name| self.pattern.matches_with(&name.to_string_lossy(), OPTIONS));
        is_match && (!self.is_for_folders || path.is_dir())
    }
}

/// A list of patterns, of which the last that matches decides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Excludes(Vec<Exclude>);

impl Excludes {
    pub(super) const NONE: Self = Self(Vec::new());

    /// The defaults, followed by the user's patterns.
    pub(super) fn with_defaults(patterns: Vec<Exclude>) -> Self {
        let defaults = DEFAULTS.iter().flat_map(|text| text.parse());
        Self(defaults.chain(patterns).chain(RESERVED.parse()).collect())
    }

    /// Whether `path`, which is below the folder `root`, is left out.
    pub(super) fn covers(&self, root: &Path, path: &Path) -> bool {
        self.0.iter().rfind(|exclude| exclude.matches(root, path)).is_some_and(|exclude| !exclude.is_negated)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_that_begins_with_the_folder_is_recognised() {
        for (root, pattern, rest) in [
            ("conf", "conf/key", Some("key")),
            ("./conf/", "./conf/drafts/", Some("drafts")),
            ("/etc/conf", "/etc/conf/*.key", Some("*.key")),
            ("conf", "conf", None),
            ("conf", "config/key", None),
            (".", "conf/key", None),
        ] {
            let exclude: Exclude = pattern.parse().unwrap();
            assert_eq!(exclude.without_root(Path::new(root)), rest.map(Path::new), "{root} {pattern}");
        }
    }

    #[test]
    fn the_last_pattern_that_matches_decides() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        std::fs::create_dir_all(root.join("a/cache")).unwrap();
        for (patterns, left_out, kept) in [
            ("", ".git a/.b.conf.swp .b.swo .b.swpx .#b #b# lost+found ..data", ".gitignore movie.swf b.lock .env"),
            ("", ".b.kate-swp .~lock.b.csv# b___jb_tmp___", "b~ #b"),
            ("*.bak", "b.bak a/b.bak .b.bak", "b.bak2 b.BAK"),
            ("/b ./c a/*.txt", "b c a/b.txt", "a/b a/c a/b/c.txt b.txt"),
            ("a/**/b", "a/b a/x/y/b", "b"),
            ("cache/", "a/cache", "cache"),
            ("*.txt !README.txt", "b.txt", "README.txt"),
            ("!*", "..data", "lost+found #b#"),
        ] {
            let excludes = Excludes::with_defaults(patterns.split_whitespace().map(|it| it.parse().unwrap()).collect());
            for name in left_out.split(' ') {
                assert!(excludes.covers(root, &root.join(name)), "{patterns} keeps {name}");
            }
            for name in kept.split(' ') {
                assert!(!excludes.covers(root, &root.join(name)), "{patterns} leaves out {name}");
            }
        }
        for text in ["", "!", "/", "../a", "[a"] {
            assert!(text.parse::<Exclude>().is_err(), "{text}");
        }
    }
}
