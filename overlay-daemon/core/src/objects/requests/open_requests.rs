//! The open streams of clients. Each can hold space and pin an object, so their number is bounded, and whichever way
//! one ends, it frees what it holds. `request` has the steps of a single request.

use std::collections::BTreeMap;

use bytes::Bytes;
use overlay_protocol::control::Put;
use overlay_protocol::identity::TenantId;
use overlay_protocol::object::{Holding, ObjectRecord, WINDOW_PIECES};
use overlay_protocol::rejection::{Refusal, Rejection};

use super::lookup::{Lookup, unavailable};
use super::request::{Goal, Request, Stage, Step, StepOutcome};
use super::upload::{Lifetime, Upload, check_ttl};
use crate::objects::context::STOPPING;
use crate::objects::copies::role::Role;
use crate::objects::model::events::{Command, Purpose, StreamId};
use crate::objects::model::key::ObjectKey;
use crate::objects::state::State;

/// The most streams of clients. Further ones are refused.
const MAX_CLIENTS: usize = 256;

const TOO_MANY: Rejection = unavailable("the daemon serves 256 requests for objects already: send fewer at a time");

#[derive(Debug, Default)]
pub(in crate::objects) struct OpenRequests {
    streams: BTreeMap<StreamId, Request>,
}

impl OpenRequests {
    pub(in crate::objects) fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    /// Begins a client's request, or refuses it.
    pub(in crate::objects) fn open(&mut self, state: &mut State, id: StreamId, tenant: TenantId, purpose: Purpose) {
        if let Err(refusal) = self.try_open(state, id, tenant, purpose) {
            reject(state, id, refusal);
        }
    }

    fn try_open(&mut self, state: &mut State, id: StreamId, tenant: TenantId, purpose: Purpose) -> Result<(), Refusal> {
        if state.cx.is_draining {
            return Err(STOPPING.into());
        }
        if self.streams.len() >= MAX_CLIENTS {
            return Err(TOO_MANY.into());
        }
        let now = state.cx.time.now;
        let searching = |name, goal| Stage::Searching { lookup: Lookup::new(ObjectKey { tenant, name }, now), goal };
        let stage = match purpose {
            Purpose::Get(name) => searching(name, Goal::Get),
            Purpose::Has(name) => searching(name, Goal::Has),
            Purpose::Remove(name) => searching(name, Goal::Remove),
            Purpose::Claim(name) => searching(name, Goal::Claim),
            Purpose::Extend(name, ttl_ms) => {
                check_ttl(ttl_ms)?;
                searching(name, Goal::Extend { ttl_ms })
            }
            Purpose::Put(put) => begin_upload(state, id, tenant, put, Lifetime::Promised)?,
            Purpose::Upload(put) => begin_upload(state, id, tenant, put, Lifetime::Leased)?,
            Purpose::List => {
                list_copies(state, id, tenant);
                finish_with_capacity(state, id);
                return Ok(());
            }
            Purpose::Capacity => {
                finish_with_capacity(state, id);
                return Ok(());
            }
            Purpose::Space => {
                let free_bytes = state.copies.free_bytes(&state.cx);
                finish(state, id, &ObjectRecord::Capacity(free_bytes));
                return Ok(());
            }
            // The engine handles peer streams itself.
            Purpose::PeerStream { .. } => return Ok(()),
        };
        self.streams.insert(id, Request::new(id, tenant, stage, now));
        Ok(())
    }

    /// A client has closed its stream.
    pub(in crate::objects) fn handle_closed(&mut self, state: &mut State, id: StreamId) {
        self.remove(state, id);
        self.update_pins(state);
    }

    pub(in crate::objects) fn handle_record(&mut self, state: &mut State, id: StreamId, payload: Bytes) {
        let Some(request) = self.streams.get_mut(&id) else { return };
        let step = request.handle_record(state, ObjectRecord::decode(payload));
        self.end_if_last(state, id, step);
    }

    /// Offers a piece that passes through to each client.
    pub(in crate::objects) fn handle_passing_piece(
        &mut self,
        state: &mut State,
        key: ObjectKey,
        index: u32,
        piece: &ObjectRecord,
    ) {
        for request in self.streams.values_mut() {
            request.handle_passing_piece(state, key, index, piece);
        }
    }

    /// Answers the clients as far as that is possible now.
    pub(in crate::objects) fn advance(&mut self, state: &mut State) {
        let ids: Vec<StreamId> = self.streams.keys().copied().collect();
        for id in ids {
            let Some(request) = self.streams.get_mut(&id) else { continue };
            let step = request.advance(state);
            self.end_if_last(state, id, step);
        }
        self.update_pins(state);
    }

    /// Ends a stream with its answer, if this step was its last.
    fn end_if_last(&mut self, state: &mut State, id: StreamId, step: Step) {
        match step {
            Ok(StepOutcome::Pending) => return,
            Ok(StepOutcome::Finished(offer)) => finish(state, id, &ObjectRecord::Offer(*offer)),
            Err(refusal) => reject(state, id, refusal),
        }
        self.remove(state, id);
    }

    fn remove(&mut self, state: &mut State, id: StreamId) {
        if let Some(mut request) = self.streams.remove(&id) {
            request.close(state);
        }
    }

    fn update_pins(&self, state: &mut State) {
        let pinned = self.streams.values().filter_map(Request::pinned_key).collect();
        state.copies.set_pinned(pinned);
    }
}

fn begin_upload(
    state: &mut State,
    id: StreamId,
    tenant: TenantId,
    put: Put,
    lifetime: Lifetime,
) -> Result<Stage, Refusal> {
    let upload = Upload::new(state, tenant, put, lifetime)?;
    state.cx.peer_streams.send(id, &ObjectRecord::Credit(WINDOW_PIECES));
    Ok(Stage::Uploading(Box::new(upload)))
}

/// Sends a client one record for each copy of a tenant.
fn list_copies(state: &mut State, id: StreamId, tenant: TenantId) {
    let needs_partner = state.cx.peer_streams.has_peers();
    for (key, copy) in state.copies.iter().filter(|(key, _)| key.tenant == tenant) {
        let has_partner = matches!(copy.role, Role::PairedKeeper(_)) && copy.is_whole();
        let holding = Holding {
            layout: copy.description.layout,
            expires_at_ms: copy.description.expires_at_ms,
            content_type: copy.description.content_type.clone(),
            is_kept: copy.role.is_keeper(),
            is_paired: has_partner || !needs_partner,
            is_on_disk: copy.is_on_disk(),
            is_used_by_value: state.cx.named.contains(key),
        };
        state.cx.peer_streams.send(id, &ObjectRecord::Holding(holding));
    }
}

fn finish_with_capacity(state: &mut State, id: StreamId) {
    let capacity = state.copies.capacity(&state.cx);
    finish(state, id, &ObjectRecord::Capacity(capacity));
}

fn finish(state: &mut State, id: StreamId, answer: &ObjectRecord) {
    state.cx.peer_streams.push(Command::Finish(id, answer.encode_without_lease()));
}

fn reject(state: &mut State, id: StreamId, Refusal(rejection, detail): Refusal) {
    state.cx.peer_streams.push(Command::Reject(id, rejection, detail));
}
