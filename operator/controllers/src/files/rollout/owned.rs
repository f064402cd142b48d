//! Reads and writes a ConfigMap that the operator keeps for a rollout: the stable copy, or the template list.
//!
//! Pods mount these ConfigMaps. If deleting the OverlayNode deleted the stable copy, for example, those pods would lose
//! their volume's source. But the operator has no permission to delete ConfigMaps later. So each has two owners, the
//! OverlayNode and the user's ConfigMap, and Kubernetes deletes it once both are gone.
//!
//! The user's labels are not copied, so that Argo CD and Flux don't prune the operator's ConfigMaps.
//!
//! To bound the memory, each request holds a permit until the response is reduced to a `StoredConfigMap`, which keeps
//! no file contents.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use overlay_api::build::labels;
use overlay_api::k8s::config_map;
use overlay_api::resource::{API_VERSION, KIND};
use overlay_client::ObjectName;
use overlay_files::rollout::State;
use serde_json::{Value, json};

use super::context::RolloutContext;
use super::desired::{Desired, Files, read_files};
use super::error::{Purpose, RolloutError};
use crate::files::sync::quota::Permit;
use crate::files::sync::stable_copy::{STATE, state_of};
use crate::log_target;

/// The annotation that names the user's ConfigMap, for people who come across the operator's ConfigMap.
const COPY_OF: &str = "overlay.rustyonions.io/copy-of";

/// The ConfigMap as it was last read or written. Somebody may have edited it.
pub(super) struct StoredConfigMap {
    /// The saved state of the rollout. None if it is missing or damaged, and in a template list.
    pub(super) state: Option<State>,
    /// The hash of the files.
    pub(super) content: ObjectName,
    /// The UIDs of the owners. Recovery tells by them whether a copy comes from another OverlayNode, as from a backup.
    pub(super) owner_uids: Vec<String>,
    resource_version: String,
    /// The names of the files, so that a patch can remove those that are no longer wanted.
    file_names: Vec<String>,
}

impl StoredConfigMap {
    /// The state, if the files are those of its stable version.
    pub(super) fn intact_state(&self) -> Option<&State> {
        self.state.as_ref().filter(|state| state.stable() == self.content)
    }

    /// Extracts what the rollout needs. A state in a later format is an error, whereas a damaged state becomes None.
    fn of(config_map: ConfigMap) -> Result<Self, RolloutError> {
        let state = state_of(&config_map.metadata)?;
        let owner_uids = config_map.owner_references().iter().map(|owner| owner.uid.clone()).collect();
        let resource_version = config_map.resource_version().unwrap_or_default();
        let files = config_map::files(config_map);
        let content = config_map::content(&files)?;
        Ok(Self { state, content, owner_uids, resource_version, file_names: files.into_keys().collect() })
    }
}

/// The files that the ConfigMap has after a write.
pub(super) enum NewFiles<'a> {
    Unchanged,
    /// The files of the user's ConfigMap, which must still have this hash. `save` reads them, and fails after an edit.
    OfUser(ObjectName),
    /// Files that recovery has downloaded from the mesh, with the share of the operator's memory that they take.
    OfMesh {
        files: Files,
        _reservation: Permit<'a>,
    },
    /// Files that the operator has generated: the template list.
    Generated(Files),
}

/// A handle to one of the operator's ConfigMaps. Call [`Self::read`] before the first write, and after a failure.
pub(super) struct OwnedConfigMap {
    /// Whether this is the stable copy or the template list, for error messages.
    purpose: Purpose,
    pub(super) name: String,
    /// Whether any read has succeeded. Only then does None in `stored` mean that the ConfigMap is missing.
    pub(super) is_read: bool,
    /// None if the ConfigMap does not exist, or has not been read.
    pub(super) stored: Option<StoredConfigMap>,
    /// The owner references that the ConfigMap should have.
    owners: Vec<Value>,
    /// Whether the API server has refused to change the owners.
    has_fixed_owners: bool,
}

impl OwnedConfigMap {
    pub(super) fn new(purpose: Purpose, name: String) -> Self {
        Self { purpose, name, is_read: false, stored: None, owners: Vec::new(), has_fixed_owners: false }
    }

    /// The `resourceVersion` of the last read or write. A watch event with another version means a foreign change.
    pub(super) fn resource_version(&self) -> Option<&str> {
        self.stored.as_ref().map(|stored| stored.resource_version.as_str())
    }

    pub(super) async fn read(&mut self, context: &RolloutContext<'_>) -> Result<(), RolloutError> {
        let _permit = context.config_maps.permit().await;
        let stored = context.config_maps.get(&self.name).await.map_err(|error| self.read_error(error))?;
        self.stored = stored.map(StoredConfigMap::of).transpose()?;
        self.is_read = true;
        Ok(())
    }

    /// Notes the owners for the next [`Self::save`] that creates the ConfigMap, and for [`Self::correct_owners`].
    ///
    /// Without `desired`, the OverlayNode is the only planned owner.
    pub(super) fn plan_owners(&mut self, context: &RolloutContext<'_>, desired: Option<&Desired>) {
        let plan = context.plan;
        self.owners = vec![json!({ "apiVersion": API_VERSION, "kind": KIND, "name": plan.node.name, "uid": plan.uid })];
        if let Some(Desired { uid, .. }) = desired {
            self.owners
                .push(json!({ "apiVersion": "v1", "kind": "ConfigMap", "name": context.config_map.name, "uid": uid }));
        }
    }

    /// Writes the state and the files in one request. Fails if the ConfigMap has changed since it was read.
    ///
    /// Creates the ConfigMap if it is missing. `state` is None for a template list.
    pub(super) async fn save(
        &mut self,
        context: &RolloutContext<'_>,
        state: Option<&State>,
        files: NewFiles<'_>,
    ) -> Result<(), RolloutError> {
        let _permit = context.config_maps.permit().await;
        let mut body = match files {
            NewFiles::Unchanged => json!({}),
            NewFiles::OfUser(content) => self.files_patch(&read_files(context, content).await?),
            NewFiles::OfMesh { files, .. } | NewFiles::Generated(files) => self.files_patch(&files),
        };
        body["metadata"] = json!({
            "name": self.name,
            "labels": { labels::NAME: context.plan.node.name },
            "annotations": { COPY_OF: context.config_map.name },
        });
        if let Some(state) = state {
            body["metadata"]["annotations"][STATE] = json!(state).to_string().into();
        }
        let saved = self.write(context, body).await.map_err(|error| self.write_error(error))?;
        self.stored = Some(StoredConfigMap::of(saved)?);
        Ok(())
    }

    /// Corrects the owner references, which is needed after an upgrade, or after an owner was deleted and created
    /// again.
    pub(super) async fn correct_owners(&mut self, context: &RolloutContext<'_>) -> Result<(), RolloutError> {
        // A missing ConfigMap gets its owners when `save` creates it.
        let Some(stored) = &self.stored else { return Ok(()) };
        let has_all = self.owners.iter().all(|owner| stored.owner_uids.iter().any(|uid| owner["uid"] == *uid));
        // After a refusal, don't repeat the request and its warning at each read.
        if has_all || self.has_fixed_owners {
            return Ok(());
        }
        let _permit = context.config_maps.permit().await;
        match self.write(context, json!({ "metadata": { "ownerReferences": self.owners } })).await {
            Ok(saved) => self.stored = Some(StoredConfigMap::of(saved)?),
            // With the admission plugin OwnerReferencesPermissionEnforcement, changing owners needs the permission to
            // delete. The rollout works with the old owners too.
            Err(kube::Error::Api(status)) if status.code == 403 => {
                tracing::warn!(
                    target: log_target::FILES_ROLLOUT_OWNED,
                    config_map = self.name,
                    "it keeps its owners: {}",
                    status.message
                );
                self.has_fixed_owners = true;
            }
            Err(error) => return Err(self.write_error(error)),
        }
        Ok(())
    }

    /// A merge patch that leaves only these files.
    fn files_patch(&self, files: &Files) -> Value {
        // In a merge patch, null removes a key. A file may move between `data` and `binaryData`, so clear it in both.
        let present = self.stored.iter().flat_map(|stored| &stored.file_names);
        let removed: BTreeMap<_, _> = present.map(|name| (name, Value::Null)).collect();
        let mut patch = json!({ "data": removed, "binaryData": removed });
        for (name, bytes) in files {
            match std::str::from_utf8(bytes) {
                Ok(text) if !text.contains('\0') => patch["data"][name] = text.into(),
                _ => patch["binaryData"][name] = json!(ByteString(bytes.to_vec())),
            }
        }
        patch
    }

    /// Creates the ConfigMap from `body`, or patches the version that was last read.
    async fn write(&self, context: &RolloutContext<'_>, mut body: Value) -> kube::Result<ConfigMap> {
        let Some(resource_version) = self.resource_version() else {
            body["metadata"]["ownerReferences"] = json!(self.owners);
            let config_map = serde_json::from_value(body).map_err(kube::Error::SerdeError)?;
            return context.config_maps.create(&config_map).await;
        };
        // With this precondition, the API server answers 409 if the ConfigMap has changed meanwhile.
        body["metadata"]["resourceVersion"] = resource_version.into();
        context.config_maps.patch(&self.name, body).await
    }

    fn read_error(&self, error: kube::Error) -> RolloutError {
        RolloutError::OwnedUnreadable { purpose: self.purpose, name: self.name.clone(), error: error.into() }
    }

    fn write_error(&self, error: kube::Error) -> RolloutError {
        RolloutError::OwnedUnwritable { purpose: self.purpose, name: self.name.clone(), error: error.into() }
    }
}
