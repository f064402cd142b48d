//! These tests run meshes of engines in virtual time, with restarts, disks that fail, and members that lie.

mod mesh;
mod memory_disk;

mod spreading;
mod thin_links;
mod keeping;
mod zones;
mod operations;
mod bounds;
mod hostile;
mod crashes;
mod values;
mod making_way;
mod losing;
