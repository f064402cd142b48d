//! The bytes of objects, in memory or on the disk, and how much capacity they take.

use std::io;
use std::ops::Range;

use bytes::Bytes;

use super::disk::Disk;
use crate::config::ObjectLimits;
use crate::frame::CHUNK_BYTES;
use crate::object::PIECE_BYTES;

/// The most objects and uploads.
pub(super) const MAX_OBJECTS: u64 = 4_096;
/// Bytes that an object takes besides its pieces: its description and entries, or its manifest.
const OBJECT_BYTES: u64 = 4_096;
/// Bytes that a piece takes besides its own: its hashes and entries.
const PIECE_ENTRY_BYTES: u64 = 160;

/// Where the bytes of an object are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Medium {
    Disk,
    Memory,
}

/// An amount of each thing that objects take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Capacity {
    pub(super) memory: u64,
    pub(super) disk: u64,
    pub(super) objects: u64,
}

impl Capacity {
    /// What an object takes. Its hashes are always in memory.
    pub(super) fn of(medium: Medium, size: u64) -> Self {
        let entries = OBJECT_BYTES + size.div_ceil(PIECE_BYTES) * PIECE_ENTRY_BYTES;
        match medium {
            Medium::Disk => Self { memory: entries, disk: entries + size, objects: 1 },
            Medium::Memory => Self { memory: entries + size, disk: 0, objects: 1 },
        }
    }

    pub(super) fn limit(limits: &ObjectLimits) -> Self {
        Self { memory: limits.memory_bytes, disk: limits.disk_bytes, objects: MAX_OBJECTS }
    }

    pub(super) fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    /// What exceeds `other`.
    pub(super) fn minus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_sub)
    }

    pub(super) fn is_nothing(self) -> bool {
        self == Self::default()
    }

    fn combine(self, other: Self, by: fn(u64, u64) -> u64) -> Self {
        Self {
            memory: by(self.memory, other.memory),
            disk: by(self.disk, other.disk),
            objects: by(self.objects, other.objects),
        }
    }
}

/// The bytes of one object. Its capacity is taken until [`Store::release`].
#[derive(Debug)]
#[must_use]
pub(in crate::transfer) struct Body {
    /// The number of its file, or none if it is in memory.
    file: Option<u64>,
    pieces: Vec<Bytes>,
    size: u64,
    capacity: Capacity,
}

impl Body {
    pub(super) fn file(&self) -> Option<u64> {
        self.file
    }

    pub(super) fn medium(&self) -> Medium {
        if self.file.is_some() { Medium::Disk } else { Medium::Memory }
    }

    /// The bytes for which it has the capacity.
    pub(super) fn size(&self) -> u64 {
        self.size
    }

    pub(super) fn capacity(&self) -> Capacity {
        self.capacity
    }
}

/// Reads and writes bodies, and counts their capacity. What fits is decided in `capacity`.
#[derive(Debug)]
pub(super) struct Store {
    disk: Option<Box<dyn Disk>>,
    next_file: u64,
    used: Capacity,
}

impl Store {
    pub(super) fn new(disk: Option<Box<dyn Disk>>) -> Self {
        Self { disk, next_file: 0, used: Capacity::default() }
    }

    pub(super) fn used(&self) -> Capacity {
        self.used
    }

    /// An empty body.
    pub(super) fn create(&mut self, medium: Medium) -> Body {
        self.next_file = self.next_file.wrapping_add(1);
        let file = (medium == Medium::Disk).then_some(self.next_file);
        Body { file, pieces: Vec::new(), size: 0, capacity: Capacity::default() }
    }

    /// The body in a file from before the start.
    pub(super) fn adopt(&mut self, file: u64, size: u64) -> Body {
        let capacity = Capacity::of(Medium::Disk, size);
        (self.next_file, self.used) = (self.next_file.max(file), self.used.plus(capacity));
        Body { file: Some(file), pieces: Vec::new(), size, capacity }
    }

    pub(super) fn grow(&mut self, body: &mut Body, size: u64) -> io::Result<()> {
        match self.file(body) {
            Some((disk, file)) => disk.allocate(file, body.size..size)?,
            None => body.pieces.resize(slot(size.next_multiple_of(PIECE_BYTES)), Bytes::new()),
        }
        let capacity = Capacity::of(body.medium(), size);
        self.used = self.used.minus(body.capacity).plus(capacity);
        (body.size, body.capacity) = (size, capacity);
        Ok(())
    }

    pub(super) fn write(&mut self, body: &mut Body, index: u32, piece: Bytes) -> io::Result<()> {
        match self.file(body) {
            Some((disk, file)) => disk.write(file, u64::from(index) * PIECE_BYTES, &piece)?,
            None => *body.pieces.get_mut(index as usize).ok_or(io::ErrorKind::InvalidInput)? = piece,
        }
        Ok(())
    }

    pub(super) fn read(&mut self, body: &Body, piece: Range<u64>) -> io::Result<Bytes> {
        match self.file(body) {
            Some((disk, file)) => disk.read(file, piece),
            None => Ok(body.pieces.get(slot(piece.start)).ok_or(io::ErrorKind::InvalidInput)?.clone()),
        }
    }

    /// Takes the bytes out of `body`, and counts their capacity as free.
    pub(super) fn forget(&mut self, body: &mut Body) -> Body {
        self.used = self.used.minus(std::mem::take(&mut body.capacity));
        std::mem::replace(body, self.create(Medium::Memory))
    }

    /// Moves the pieces of a body that has only whole ones.
    pub(super) fn move_pieces(&mut self, from: &mut Body, to: &mut Body) -> io::Result<()> {
        for (index, start) in (0..).zip((0..from.size).step_by(CHUNK_BYTES)) {
            let piece = self.read(from, start..start + PIECE_BYTES)?;
            from.pieces.get_mut(slot(start)).map(std::mem::take);
            self.write(to, index, piece)?;
        }
        Ok(())
    }

    /// Writes the manifest of a body on the disk.
    pub(super) fn save(&mut self, file: u64, manifest: &[u8]) -> io::Result<()> {
        self.disk.as_mut().map_or(Ok(()), |disk| disk.save(file, manifest))
    }

    pub(super) fn release(&mut self, body: Body) {
        self.used = self.used.minus(body.capacity);
        if let Some((disk, file)) = self.file(&body) {
            disk.remove(file);
        }
    }

    fn file(&mut self, body: &Body) -> Option<(&mut Box<dyn Disk>, u64)> {
        self.disk.as_mut().zip(body.file)
    }
}

fn slot(offset: u64) -> usize {
    usize::try_from(offset / PIECE_BYTES).unwrap_or(usize::MAX)
}
