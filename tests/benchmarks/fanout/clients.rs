//! A publisher and subscribers in this process, for the floor, nats-server and the daemon.

use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use overlay_tests::wait::{DEADLINE, now};
use rustix::event::Timespec;
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::fd::OwnedFd;

use super::round::{Generator, Shape};
use crate::dialect::{Dialect, Event, Reach, read_buffer};
use crate::link::Link;

/// How far the publisher may be ahead of the slowest subscriber, in bytes and in messages: enough to keep the server
/// busy, and less than its queues hold.
const AHEAD_BYTES: usize = 4 << 20;
const AHEAD_MESSAGES: usize = 4_096;
/// Size of a write of the publisher.
const BURST_BYTES: usize = 64 * 1024;

/// Where the messages come from.
#[derive(Clone, Copy)]
pub(super) enum Load {
    /// A publisher sends them to the server.
    Broker,
    /// The floor writes them by itself; with `apart`, each in its own TLS record.
    Writer { apart: bool },
}

/// The sessions of a round.
pub(super) struct Clients<'a> {
    dialect: &'a Dialect,
    size: usize,
    poll: OwnedFd,
    subscribers: Vec<Link>,
    publisher: Option<Link>,
    delivered: Vec<u64>,
    published: u64,
    burst: Vec<u8>,
    in_burst: u64,
    ahead: u64,
    buffer: Vec<u8>,
}

impl<'a> Clients<'a> {
    /// Opens the sessions.
    pub(super) fn connect(reach: &'a Reach, shape: Shape, load: Load) -> Result<Self> {
        let size = shape.size;
        let in_burst = (BURST_BYTES / size).max(1);
        let mut subscribers = Vec::new();
        for _ in 0..shape.subscribers {
            subscribers.push(match load {
                Load::Broker => reach.subscribe()?,
                Load::Writer { apart } => reach.take(size, apart)?,
            });
        }
        // The floor writes each message by itself. So that it batches like the others, a burst is its message.
        let unit = if matches!(reach.dialect, Dialect::Floor) { size * in_burst } else { size };
        let publisher = matches!(load, Load::Broker).then(|| reach.publish(unit)).transpose()?;
        let poll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        for (index, link) in subscribers.iter().chain(&publisher).enumerate() {
            link.unblock()?;
            epoll::add(&poll, &link.socket, EventData::new_u64(index as u64), EventFlags::IN)?;
        }
        let message = reach.dialect.message(&Bytes::from(vec![7; size]))?;
        Ok(Self {
            dialect: &reach.dialect,
            size,
            poll,
            delivered: vec![0; subscribers.len()],
            subscribers,
            publisher,
            published: 0,
            burst: message.repeat(in_burst),
            in_burst: in_burst as u64,
            ahead: (AHEAD_BYTES / size).clamp(4, AHEAD_MESSAGES) as u64,
            buffer: read_buffer(),
        })
    }

    fn publish(&mut self) -> Result<()> {
        let Some(publisher) = &mut self.publisher else { return Ok(()) };
        let slowest = self.delivered.iter().min().copied().unwrap_or_default();
        while publisher.flush()? && self.published + self.in_burst <= slowest + self.ahead {
            publisher.queue(&self.burst)?;
            self.published += self.in_burst;
        }
        Ok(())
    }

    fn read(&mut self, index: usize) -> Result<()> {
        let link = match self.subscribers.get_mut(index) {
            Some(link) => link,
            None => match &mut self.publisher {
                Some(publisher) => publisher,
                None => return Ok(()),
            },
        };
        link.receive(&mut self.buffer)?;
        while let Some(event) = self.dialect.next(&mut link.read, self.size)? {
            if let Event::Message(_) = event {
                self.delivered[index] += 1;
            }
        }
        Ok(())
    }
}

impl Generator for Clients<'_> {
    fn process(&self) -> u32 {
        std::process::id()
    }

    fn run(&mut self, span: Duration) -> Result<u64> {
        let began = now();
        let mut events = Vec::with_capacity(self.subscribers.len() + 1);
        while began.elapsed() < span {
            // If a socket is full, reading makes room again.
            let wait = Timespec { tv_sec: 0, tv_nsec: 5_000_000 };
            self.publish()?;
            epoll::wait(&self.poll, rustix::buffer::spare_capacity(&mut events), Some(&wait))?;
            for event in events.drain(..) {
                self.read(usize::try_from(event.data.u64())?)?;
            }
        }
        Ok(self.delivered.iter().sum())
    }

    fn finish(mut self) -> Result<Option<u64>> {
        if self.publisher.is_none() {
            return Ok(None);
        }
        self.ahead = 0;
        let began = now();
        while self.delivered.iter().any(|delivered| *delivered != self.published) {
            ensure!(began.elapsed() < DEADLINE, "subscribers have {:?} of {} messages", self.delivered, self.published);
            // After a full socket, the floor writes again only when it has read something.
            if let Dialect::Floor = self.dialect {
                self.subscribers.iter_mut().try_for_each(|link| link.send(b"?"))?;
            }
            self.run(Duration::from_millis(10))?;
        }
        Ok(Some(self.delivered.iter().sum()))
    }
}
