//! The test meshes run no engine of values. The methods here play the writers, and send the events that such an engine
//! would send.

use overlay_protocol::control::Put;
use overlay_protocol::object::ObjectName;

use super::mesh::{Answer, Mesh, code, content};
use crate::objects::{Event, Naming, Purpose};

impl Mesh {
    /// Uploads content for a value. Each size is another object.
    pub(super) fn try_upload(&mut self, member: usize, size: usize) -> Answer {
        let put = Put { size: Some(size as u64), ..Put::default() };
        let id = self.send_for(member, &content(size), Purpose::Upload(put));
        self.answer(id)
    }

    #[track_caller]
    pub(super) fn upload(&mut self, member: usize, size: usize) -> ObjectName {
        self.try_upload(member, size).unwrap().description.layout.name
    }

    /// Values that name these objects reach a member.
    pub(super) fn name_at(&mut self, member: usize, names: &[ObjectName]) {
        let namings = names.iter().map(|name| Naming { tenant: self.tenant, name: *name, number: self.now.0 });
        self.tell(member, 1, Event::Named(namings.collect()));
    }

    /// The last value that names an object ends at a member.
    pub(super) fn unname_at(&mut self, member: usize, name: ObjectName) {
        self.tell(member, 1, Event::Unnamed(vec![(self.tenant, name)]));
    }

    /// A value that names an object reaches all members. It may replace a value that named the object `replaced`.
    pub(super) fn set(&mut self, name: ObjectName, replaced: Option<ObjectName>) {
        for member in self.running() {
            self.name_at(member, &[name]);
            if let Some(replaced) = replaced {
                self.unname_at(member, replaced);
            }
        }
        self.run(1);
    }

    /// The value that names an object ends at all members.
    pub(super) fn delete(&mut self, name: ObjectName) {
        for member in self.running() {
            self.unname_at(member, name);
        }
        self.run(5);
    }

    /// Uploads content, and sets a new key to it.
    #[track_caller]
    pub(super) fn write(&mut self, member: usize, size: usize) -> ObjectName {
        let name = self.upload(member, size);
        self.set(name, None);
        name
    }

    /// A member that has started gets the values.
    pub(super) fn load_values(&mut self, member: usize, names: &[ObjectName]) {
        self.name_at(member, names);
        self.tell(member, 1, Event::ValuesLoaded);
    }

    pub(super) fn is_readable(&mut self, member: usize, name: ObjectName) -> bool {
        code(self.request(member, Purpose::Get(name))) == 200
    }

    /// Makes a request, and repeats it after 503 as a client does. Returns the last code.
    pub(super) fn request_with_retries(&mut self, member: usize, purpose: &Purpose) -> u16 {
        for _ in 0..10 {
            match code(self.request(member, purpose.clone())) {
                503 => self.run(500),
                code => return code,
            }
        }
        503
    }
}
