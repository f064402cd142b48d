//! Models of the API server and of the mesh.

use std::collections::BTreeMap;

use overlay_client::{ObjectName, Version};

use crate::content::Revision;
use crate::report::Report;
use crate::rollout::{Request, State};
use crate::status::tally::Tally;
use crate::target::{Target, TemplateList};
use crate::timing::DEFAULT_REPORT_TTL;

pub(super) const APPLICATION: &str = "app";
/// The keys of the two ConfigMaps.
pub(super) const KEYS: [&str; 2] = ["conf", "shared"];
pub(super) const NEW_VERSION_KEYS: [&str; 2] = ["conf/candidate", "shared/candidate"];
pub(super) const CONFIG_MAP: &str = "settings";
pub(super) const STABLE_COPY: &str = "copy";

/// How pods get their ConfigMaps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// From the kubelet, with a rolling restart after each change. This is the control.
    Plain,
    /// From the mesh, without `rollout`.
    AtOnce,
    Stable,
    Latest,
}

impl Mode {
    pub(super) fn has_rollout(self) -> bool {
        matches!(self, Self::Stable | Self::Latest)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Image {
    Old,
    New,
    /// It crashes with any configuration.
    Broken,
}

/// What a content does to a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Harm {
    /// A running program refuses it, and a new one crashes.
    Refused,
    /// The program accepts it, and turns unready within the time of a step.
    Unready,
    /// The program accepts it, and crashes within that time.
    Crash,
    /// The content lacks a key that the pod's volume has in `items`, so the program never sees it.
    MissingItem,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Content {
    /// Its one file has this number.
    pub(super) number: usize,
    pub(super) harm: Option<Harm>,
    /// The only workload that it harms, if it spares others.
    pub(super) victim: Option<usize>,
    /// The only image that it harms.
    pub(super) only_image: Option<Image>,
    /// It does no harm beside the content with this number in the pod's other ConfigMap, or in a pod without another.
    pub(super) needs: Option<usize>,
    /// A program refuses it until the kubelet has brought the new version of a Secret.
    pub(super) needs_secret: bool,
}

impl Content {
    pub(super) fn name(self) -> ObjectName {
        ObjectName([u8::try_from(self.number).unwrap(); 32])
    }

    pub(super) fn harm_to(self, workload: usize, image: Image) -> Option<Harm> {
        let is_victim =
            self.victim.is_none_or(|victim| victim == workload) && self.only_image.is_none_or(|only| only == image);
        if is_victim { self.harm } else { None }
    }

    /// Whether it harms this workload whatever image and other files that has.
    pub(super) fn is_bad_for(self, workload: usize) -> bool {
        self.needs.is_none() && self.only_image.is_none() && self.harm_to(workload, Image::Old).is_some()
    }
}

/// A ConfigMap of the user, and what the operator keeps beside it.
pub(super) struct ConfigMap {
    pub(super) request: Request,
    /// None without `rollout`.
    pub(super) copy: Option<State>,
    pub(super) list: Option<TemplateList>,
}

impl ConfigMap {
    /// The ConfigMap that admission gives to new pods.
    pub(super) fn mounted_name(&self) -> &'static str {
        if self.copy.is_some() { STABLE_COPY } else { CONFIG_MAP }
    }

    pub(super) fn read(&self, name: &str) -> ObjectName {
        match &self.copy {
            Some(copy) if name == STABLE_COPY => copy.stable(),
            _ => self.request.content,
        }
    }
}

#[derive(Default)]
pub(super) struct ApiServer {
    /// All that the user has written, by their numbers.
    pub(super) contents: BTreeMap<usize, Content>,
    pub(super) config_maps: Vec<ConfigMap>,
    pub(super) has_new_secret: bool,
}

impl ApiServer {
    pub(super) fn content(&self, name: ObjectName) -> Content {
        self.contents[&usize::from(name.0[0])]
    }

    pub(super) fn latest(&self, config_map: usize) -> Content {
        self.content(self.config_maps[config_map].request.content)
    }
}

/// What the mesh has for one ConfigMap.
#[derive(Default)]
pub(super) struct Values {
    pub(super) key: Option<Revision>,
    pub(super) new_version: Option<Revision>,
    pub(super) target: Option<(Version, Target)>,
}

#[derive(Default)]
pub(super) struct Mesh {
    pub(super) away_until: u64,
    pub(super) values: [Values; 2],
    pub(super) survey: Tally,
    versions: u64,
    report_expiries: BTreeMap<String, u64>,
}

impl Mesh {
    pub(super) fn lose_data(&mut self) {
        *self = Self { away_until: self.away_until, versions: self.versions, ..Self::default() };
    }

    pub(super) fn take_version(&mut self) -> Version {
        self.versions += 1;
        format!("{:032x}", self.versions).parse().unwrap()
    }

    pub(super) fn write(&mut self, key: &str, content: ObjectName) -> Revision {
        let revision = Revision::new(self.take_version(), content);
        self.survey.handle_value(key, revision);
        revision
    }

    pub(super) fn write_report(&mut self, key: String, report: Report, now: u64) {
        self.survey.handle_report(&key, report);
        self.report_expiries.insert(key, now + DEFAULT_REPORT_TTL.as_secs());
    }

    pub(super) fn expire_reports(&mut self, now: u64) {
        for (key, _) in self.report_expiries.iter().filter(|(_, expiry)| **expiry <= now) {
            self.survey.handle_expired(key);
        }
        self.report_expiries.retain(|_, expiry| *expiry > now);
    }
}
