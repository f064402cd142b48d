//! Draws what people do to a few workloads, and what goes wrong meanwhile. The plots are picked to hurt.

use fastrand::Rng;

use super::platform::{Content, Harm, Image};
use super::pod::{Kind, Spec};
use super::program::{Behaviour, Reload};
use super::workload::{Strategy, Workload};

/// All pods are ready at this time, and trouble from before the change may begin.
const BEFORE: u64 = 80;
/// The time of the first change.
const START: u64 = 180;
pub(super) const FOREVER: u64 = 1 << 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Plot {
    Harmless,
    Harmful,
    RestartAfterHarm,
    HarmInOutage,
    Cure,
    BrokenNeighbour,
    UnschedulableNeighbour,
    LostNode,
    ScaledToZero,
    RemovedWorkload,
    LateSecret,
    /// A new image and a new configuration, each of which may need the other.
    Release,
    ReleaseOfFour,
    NewItem,
    ImageFirst,
    BadRelease,
    BadImage,
    ReleaseThenRollback,
    ReleaseThenHarm,
    /// Two ConfigMaps change, of which one needs the other.
    Pair,
    BadPair,
    HarmThenOtherConfigMap,
}

const PLOTS: [Plot; 22] = {
    use Plot::*;
    [
        Harmless,
        Harmful,
        RestartAfterHarm,
        HarmInOutage,
        Cure,
        BrokenNeighbour,
        UnschedulableNeighbour,
        LostNode,
        ScaledToZero,
        RemovedWorkload,
        LateSecret,
        Release,
        ReleaseOfFour,
        NewItem,
        ImageFirst,
        BadRelease,
        BadImage,
        ReleaseThenRollback,
        ReleaseThenHarm,
        Pair,
        BadPair,
        HarmThenOtherConfigMap,
    ]
};

#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    /// Only this ConfigMap changes. A checksum annotation, or in the control a restart, brings the change to new pods.
    Change(usize, Content),
    /// The first ConfigMap changes as a part of a release.
    Configure(Content),
    /// The first ConfigMap changes with `skip-rollout`, and every program starts again.
    Force(Content),
    OfWorkload(usize, WorkloadEvent),
    /// It lasts for so many seconds.
    OperatorOutage(u64),
    MeshOutage(u64),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum WorkloadEvent {
    SetImage(Image),
    Restart,
    Scale(usize),
    DatabaseOutage(u64),
    /// These hit a pod that has the latest version, if there is one.
    Crash,
    DeletePod,
    LoseNode,
}

#[derive(Clone, Debug)]
pub(super) struct Story {
    pub(super) seed: u64,
    pub(super) plot: Plot,
    pub(super) workloads: Vec<Workload>,
    /// The first content of each ConfigMap.
    pub(super) first: Vec<Content>,
    /// With their times, in order.
    pub(super) events: Vec<(u64, Event)>,
}

impl Story {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let plot = PLOTS[(seed % PLOTS.len() as u64) as usize];
        let workloads = draw_workloads(plot, &mut random);
        let first = (0..workloads[0].template.config_maps.len()).map(harmless).collect();
        let harm = pick(&mut random, &[Harm::Refused, Harm::Refused, Harm::Unready, Harm::Crash]);
        let mut author = Author {
            story: Self { seed, plot, workloads, first, events: Vec::new() },
            harm: Some(harm),
            gap: pick(&mut random, &[0, 0, 3, 30, 120]),
            later: START + pick(&mut random, &[60, 200, 900]),
            random,
        };
        author.write_changes(plot);
        author.write_releases(plot);
        author.write_pairs(plot);
        author.write_faults();
        author.story.events.sort_by_key(|(time, _)| *time);
        author.story
    }
}

fn pick<T: Copy>(random: &mut Rng, options: &[T]) -> T {
    options[random.usize(..options.len())]
}

fn harmless(number: usize) -> Content {
    Content { number, ..Content::default() }
}

fn draw_workloads(plot: Plot, random: &mut Rng) -> Vec<Workload> {
    let count = match plot {
        Plot::ReleaseOfFour => 4,
        Plot::BrokenNeighbour | Plot::UnschedulableNeighbour | Plot::RemovedWorkload | Plot::BadPair => 2,
        _ => pick(random, &[1, 1, 2]),
    };
    let mut workloads = Vec::new();
    for index in 0..count {
        let reload = pick(
            random,
            &[Reload::Answers, Reload::Answers, Reload::Answers, Reload::Answers, Reload::Silent, Reload::Never],
        );
        let behaviour = Behaviour {
            reload,
            boot: pick(random, &[5, 25, 60]),
            probe: pick(random, &[10, 30, 80]),
            fails_late: false,
        };
        let mut template = Spec::new(index, Kind::OwnVolume, behaviour);
        template.mounts_secret = plot == Plot::LateSecret || random.u8(..5) == 0;
        if matches!(plot, Plot::Pair | Plot::BadPair | Plot::HarmThenOtherConfigMap) {
            template.config_maps = if index == 0 { vec![0, 1] } else { vec![1] };
        }
        let strategy = pick(
            random,
            &[Strategy::RollingUpdate, Strategy::RollingUpdate, Strategy::Recreate, Strategy::StatefulSet],
        );
        let has_checksum = reload == Reload::Never || random.u8(..5) == 0;
        let mut workload = Workload::new(strategy, pick(random, &[1, 2, 3, 6]), has_checksum, template);
        workload.is_schedulable = plot != Plot::UnschedulableNeighbour || index == 0;
        workloads.push(workload);
    }
    workloads
}

struct Author {
    story: Story,
    random: Rng,
    harm: Option<Harm>,
    /// The seconds between two objects of one commit.
    gap: u64,
    /// The time of a second commit.
    later: u64,
}

impl Author {
    /// The plots with one ConfigMap and one image.
    fn write_changes(&mut self, plot: Plot) {
        let good = harmless(2);
        let bad = self.bad();
        let bad_for_neighbour = Content { victim: Some(1), ..bad };
        let later = self.later;
        let content = match plot {
            Plot::Harmless | Plot::UnschedulableNeighbour => good,
            Plot::Harmful => {
                self.act(later, 0, WorkloadEvent::Scale(self.story.workloads[0].replicas + 1));
                if self.random.bool() {
                    self.add(later + 300, Event::Change(0, good));
                }
                bad
            }
            Plot::RestartAfterHarm => {
                self.act(later, 0, WorkloadEvent::Restart);
                bad
            }
            Plot::HarmInOutage => {
                let seconds = pick(&mut self.random, &[130, 300]);
                self.act(BEFORE, 0, WorkloadEvent::DatabaseOutage(seconds));
                bad
            }
            Plot::Cure => {
                self.add(BEFORE, Event::Force(bad));
                return self.add(later, Event::Change(0, good));
            }
            Plot::BrokenNeighbour => {
                let seconds = pick(&mut self.random, &[300, 900, FOREVER]);
                self.act(BEFORE, 1, WorkloadEvent::DatabaseOutage(seconds));
                pick(&mut self.random, &[good, bad_for_neighbour])
            }
            Plot::LostNode => {
                self.act(START + 15, 0, WorkloadEvent::LoseNode);
                good
            }
            Plot::ScaledToZero => {
                let time = pick(&mut self.random, &[BEFORE, START + 50]);
                self.act(time, 0, WorkloadEvent::Scale(0));
                self.act(later, 0, WorkloadEvent::Scale(3));
                pick(&mut self.random, &[good, bad])
            }
            Plot::RemovedWorkload => {
                self.act(later, 1, WorkloadEvent::Scale(0));
                pick(&mut self.random, &[good, bad_for_neighbour])
            }
            Plot::LateSecret => Content { needs_secret: true, ..good },
            _ => return,
        };
        self.add(START, Event::Change(0, content));
    }

    fn write_releases(&mut self, plot: Plot) {
        let harm_to_new =
            if plot == Plot::NewItem { Some(Harm::MissingItem) } else { pick(&mut self.random, &[None, self.harm]) };
        let harm_to_old = pick(&mut self.random, &[None, self.harm, self.harm]);
        let first = Content { harm: harm_to_new, only_image: Some(Image::New), ..harmless(0) };
        let second = Content { harm: harm_to_old, only_image: Some(Image::Old), ..harmless(2) };
        let bad = self.bad();
        let later = self.later + 2 * self.gap;
        match plot {
            Plot::Release | Plot::ReleaseOfFour | Plot::NewItem => self.release(START, second, Image::New),
            Plot::ImageFirst => {
                self.set_images(START, Image::New);
                let time = pick(&mut self.random, &[START + 3, later]);
                self.add(time, Event::Change(0, second));
            }
            Plot::BadRelease => {
                self.release(START, bad, Image::New);
                match self.random.u8(..3) {
                    0 => self.add(later, Event::Change(0, second)),
                    1 => self.release(later, first, Image::Old),
                    _ => {}
                }
            }
            Plot::BadImage => {
                self.release(START, harmless(2), Image::Broken);
                self.set_images(later, Image::Old);
            }
            Plot::ReleaseThenRollback => {
                self.release(START, second, Image::New);
                self.release(later, first, Image::Old);
            }
            Plot::ReleaseThenHarm => {
                self.release(START, second, Image::New);
                self.add(later, Event::Change(0, bad));
            }
            _ => return,
        }
        self.story.first[0] = first;
    }

    fn write_pairs(&mut self, plot: Plot) {
        let backend = harmless(4);
        let route = Content { harm: self.harm, needs: Some(backend.number), ..harmless(2) };
        let (first, second, time) = match plot {
            Plot::Pair => {
                let renamed_backend = Content { harm: self.harm, needs: Some(route.number), ..backend };
                (route, pick(&mut self.random, &[backend, renamed_backend]), START + self.gap)
            }
            Plot::BadPair => (route, Content { harm: self.harm, victim: Some(1), ..backend }, START + self.gap),
            Plot::HarmThenOtherConfigMap => (self.bad(), backend, START + 600),
            _ => return,
        };
        self.add(START, Event::Change(0, first));
        self.add(time, Event::Change(1, second));
    }

    fn write_faults(&mut self) {
        let random = &mut self.random;
        for _ in 0..pick(random, &[0, 0, 1, 2]) {
            let (near, _) = pick(random, &self.story.events);
            let workload = random.usize(..self.story.workloads.len());
            let seconds = pick(random, &[30, 200, 500]);
            let fault = match random.u8(..6) {
                0 => Event::OperatorOutage(seconds),
                1 => Event::MeshOutage(seconds),
                2 => Event::OfWorkload(workload, WorkloadEvent::DatabaseOutage(seconds)),
                3 => Event::OfWorkload(workload, WorkloadEvent::Crash),
                4 => Event::OfWorkload(workload, WorkloadEvent::DeletePod),
                _ => Event::OfWorkload(workload, WorkloadEvent::LoseNode),
            };
            self.story.events.push((BEFORE.max(near + random.u64(..140) - 40), fault));
        }
    }

    fn bad(&mut self) -> Content {
        Content { harm: self.harm, victim: pick(&mut self.random, &[None, Some(0)]), ..harmless(3) }
    }

    fn release(&mut self, time: u64, content: Content, image: Image) {
        self.add(time, Event::Configure(content));
        self.set_images(time + self.gap, image);
    }

    fn set_images(&mut self, time: u64, image: Image) {
        for workload in 0..self.story.workloads.len() {
            self.act(time + workload as u64 * self.gap, workload, WorkloadEvent::SetImage(image));
        }
    }

    fn act(&mut self, time: u64, workload: usize, event: WorkloadEvent) {
        self.add(time, Event::OfWorkload(workload, event));
    }

    fn add(&mut self, time: u64, event: Event) {
        self.story.events.push((time, event));
    }
}
