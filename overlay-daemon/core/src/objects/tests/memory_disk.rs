//! A disk that outlasts its engine, and can be damaged or filled.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;

use crate::objects::Disk;

#[derive(Clone, Debug, Default)]
pub(super) struct Files {
    pub(super) bytes: BTreeMap<u64, Vec<u8>>,
    pub(super) manifests: BTreeMap<u64, Vec<u8>>,
    /// Allocations succeed and writes don't, as on a thin volume.
    pub(super) fails_writes: bool,
    /// The volume has room for the bytes of an object, but not for its manifest.
    pub(super) fails_manifests: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct MemoryDisk(Arc<Mutex<Files>>);

impl MemoryDisk {
    pub(super) fn files(&self) -> MutexGuard<'_, Files> {
        self.0.lock().unwrap()
    }
}

impl Disk for MemoryDisk {
    fn allocate(&mut self, file: u64, offsets: Range<u64>) -> io::Result<()> {
        self.files().bytes.entry(file).or_default().extend(vec![0; (offsets.end - offsets.start) as usize]);
        Ok(())
    }

    fn write(&mut self, file: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if self.files().fails_writes {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.files().bytes.get_mut(&file).unwrap()[offset as usize..][..bytes.len()].copy_from_slice(bytes);
        Ok(())
    }

    fn read(&mut self, file: u64, offsets: Range<u64>) -> io::Result<Bytes> {
        let files = self.files();
        let bytes = files.bytes[&file].get(offsets.start as usize..offsets.end as usize);
        Ok(Bytes::copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?))
    }

    fn save(&mut self, file: u64, manifest: &[u8]) -> io::Result<()> {
        if self.files().fails_manifests {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.files().manifests.insert(file, manifest.to_vec());
        Ok(())
    }

    fn remove(&mut self, file: u64) {
        self.files().bytes.remove(&file);
        self.files().manifests.remove(&file);
    }
}
