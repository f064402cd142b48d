//! The bytes of an object are in memory or on the disk, and the rest of the engine should not care where. The store
//! reads and writes both kinds of body, and counts the space that they take. `capacity` decides what fits.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use overlay_protocol::config::ObjectLimits;
use overlay_protocol::frame::CHUNK_BYTES;
use overlay_protocol::object::PIECE_BYTES;

use super::disk::Disk;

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

/// An amount of each resource that objects take: bytes of memory, bytes of the disk, and slots for objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Space {
    pub(super) memory: u64,
    pub(super) disk: u64,
    pub(super) objects: u64,
}

impl Space {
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

    /// The difference in each resource, and 0 where `other` has more.
    pub(super) fn minus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_sub)
    }

    pub(super) fn is_zero(self) -> bool {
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

/// The bytes of one object. Its space is taken until [`Store::release`].
#[derive(Debug)]
#[must_use]
pub(in crate::objects) struct Body {
    /// The number of its file, or none if it is in memory.
    file: Option<u64>,
    /// Its pieces, if it is in memory.
    pieces: Vec<Bytes>,
    size: u64,
    space: Space,
}

impl Body {
    pub(super) fn file(&self) -> Option<u64> {
        self.file
    }

    pub(super) fn medium(&self) -> Medium {
        if self.file.is_some() { Medium::Disk } else { Medium::Memory }
    }

    /// How many bytes it has room for.
    pub(super) fn size(&self) -> u64 {
        self.size
    }

    pub(super) fn space(&self) -> Space {
        self.space
    }
}

/// Reads and writes bodies, and counts their space.
#[derive(Debug)]
pub(super) struct Store {
    disk: Option<Box<dyn Disk>>,
    last_file: u64,
    used: Space,
}

impl Store {
    pub(super) fn new(disk: Option<Box<dyn Disk>>) -> Self {
        Self { disk, last_file: 0, used: Space::default() }
    }

    pub(super) fn used(&self) -> Space {
        self.used
    }

    /// Makes an empty body.
    pub(super) fn create(&mut self, medium: Medium) -> Body {
        self.last_file = self.last_file.wrapping_add(1);
        let file = (medium == Medium::Disk).then_some(self.last_file);
        Body { file, pieces: Vec::new(), size: 0, space: Space::default() }
    }

    /// Makes a body of a file that was on the disk at the start.
    pub(super) fn adopt(&mut self, file: u64, size: u64) -> Body {
        let space = Space::of(Medium::Disk, size);
        self.last_file = self.last_file.max(file);
        self.used = self.used.plus(space);
        Body { file: Some(file), pieces: Vec::new(), size, space }
    }

    /// Extends a body to this many bytes, whatever the limits say.
    pub(super) fn grow(&mut self, body: &mut Body, size: u64) -> io::Result<()> {
        match self.disk_file(body) {
            Some((disk, file)) => disk.allocate(file, body.size..size)?,
            None => body.pieces.resize(piece_index(size.next_multiple_of(PIECE_BYTES)), Bytes::new()),
        }
        let space = Space::of(body.medium(), size);
        self.used = self.used.minus(body.space).plus(space);
        body.size = size;
        body.space = space;
        Ok(())
    }

    pub(super) fn write(&mut self, body: &mut Body, index: u32, piece: Bytes) -> io::Result<()> {
        match self.disk_file(body) {
            Some((disk, file)) => disk.write(file, u64::from(index) * PIECE_BYTES, &piece)?,
            None => {
                let stored = body.pieces.get_mut(index as usize).ok_or(io::ErrorKind::InvalidInput)?;
                *stored = piece;
            }
        }
        Ok(())
    }

    pub(super) fn read(&mut self, body: &Body, offsets: Range<u64>) -> io::Result<Bytes> {
        match self.disk_file(body) {
            Some((disk, file)) => disk.read(file, offsets),
            None => Ok(body.pieces.get(piece_index(offsets.start)).ok_or(io::ErrorKind::InvalidInput)?.clone()),
        }
    }

    /// Takes the bytes out of `body`, which is left empty. From now on, their space counts as free.
    pub(super) fn take_uncounted(&mut self, body: &mut Body) -> Body {
        self.used = self.used.minus(body.space);
        body.space = Space::default();
        let empty = self.create(Medium::Memory);
        std::mem::replace(body, empty)
    }

    /// Moves all pieces from one body to another. Each must have the full size, as in an upload that has not ended.
    pub(super) fn move_pieces(&mut self, from: &mut Body, to: &mut Body) -> io::Result<()> {
        let offsets = (0..from.size).step_by(CHUNK_BYTES);
        for (index, offset) in (0..).zip(offsets) {
            let piece = self.read(from, offset..offset + PIECE_BYTES)?;
            // A piece in memory is freed as soon as it has moved.
            if let Some(stored) = from.pieces.get_mut(piece_index(offset)) {
                *stored = Bytes::new();
            }
            self.write(to, index, piece)?;
        }
        Ok(())
    }

    /// Writes the manifest of a body on the disk.
    pub(super) fn save(&mut self, file: u64, manifest: &[u8]) -> io::Result<()> {
        match &mut self.disk {
            Some(disk) => disk.save(file, manifest),
            None => Ok(()),
        }
    }

    /// Frees the space of a body, and removes its files.
    pub(super) fn release(&mut self, body: Body) {
        self.used = self.used.minus(body.space);
        if let Some((disk, file)) = self.disk_file(&body) {
            disk.remove(file);
        }
    }

    /// The disk and the number of a body's file, unless the body is in memory.
    fn disk_file(&mut self, body: &Body) -> Option<(&mut Box<dyn Disk>, u64)> {
        self.disk.as_mut().zip(body.file)
    }
}

/// The index of the piece that contains this offset.
fn piece_index(offset: u64) -> usize {
    usize::try_from(offset / PIECE_BYTES).unwrap_or(usize::MAX)
}
